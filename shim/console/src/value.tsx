// Shows a value, or the difference between two.

import { structuredPatch } from "diff";
import { useMemo, useState } from "preact/hooks";

import type { KeyValue } from "./api";
import { type Bytes, hexDump } from "./bytes";
import { type Readable, readable } from "./formats";
import { Alert, Badge, size } from "./ui";

/** A longer text is shown on request, and without highlighting. */
const CHARACTERS_MAX = 50_000;
const DIFF_TIMEOUT_MS = 300;
const DIFF_LINES_MAX = 2000;

/** These formats have a hex dump, whose lines must not wrap. */
const hasDump = ({ format }: Readable) => format === "binary" || format === "Kubernetes";

function highlight(line: string) {
  const name = /^[\s-]*("[^"]*"|\w[\w./-]*):(?= |$)/.exec(line)?.[0] ?? "";
  return (
    <span class={/^\s*#/.test(line) ? "muted" : ""}>
      <span class="name">{name}</span>
      {line.slice(name.length) + "\n"}
    </span>
  );
}

export function Value({ value }: { value: Bytes }) {
  const [isWhole, setWhole] = useState(false);
  return useMemo(() => {
    const view = readable(value);
    const { format, text } = view;
    const shown = isWhole ? text : text.slice(0, CHARACTERS_MAX);
    const isPlain = isWhole || format === "text" || format === "binary";
    return (
      <>
        <div class="row">
          <Badge>{format}</Badge>
          <span class="muted">{size(value.length)}</span>
        </div>
        <pre tabIndex={0} aria-label="Value" class={hasDump(view) ? "dump" : ""}>
          {isPlain ? shown : shown.split("\n").map(highlight)}
        </pre>
        {shown !== text && <button onClick={() => setWhole(true)}>Show all</button>}
      </>
    );
  }, [value, isWhole]);
}

/** Shows what replacing a version does. Without `from`, the key does not exist. */
export function Change({ from, to }: { from?: KeyValue; to: Bytes }) {
  if (!from?.isUnreadable) return <Diff from={atob(from?.value ?? "")} to={to} />;
  return <Alert>The value of revision {from.mod_revision} cannot be read, so there is no comparison.</Alert>;
}

function Diff({ from, to }: { from: Bytes; to: Bytes }) {
  return useMemo(() => {
    if (from === to) return <p class="empty">The values are equal.</p>;
    let views = [from, to].map(readable);
    // Indenting JSON can hide a difference.
    if (views[0].text === views[1].text)
      views = [from, to].map((value) => ({ format: "binary", text: hexDump(value) }));
    const [before, after] = views.map(({ text }) => text && text + "\n");
    const patch = structuredPatch("", "", before, after, "", "", { timeout: DIFF_TIMEOUT_MS });
    const lines = patch?.hunks.flatMap((hunk) => [`@@ line ${hunk.newStart}`, ...hunk.lines]);
    if (!lines || lines.length > DIFF_LINES_MAX)
      return <p class="empty">The values differ too much to compare them.</p>;
    return (
      <pre tabIndex={0} aria-label="Difference" class={views.some(hasDump) ? "dump" : ""}>
        {lines.map((line) =>
          line[0] === "+" ? <ins>{line}</ins> : line[0] === "-" ? <del>{line}</del> : <div class="muted">{line}</div>,
        )}
      </pre>
    );
  }, [from, to]);
}
