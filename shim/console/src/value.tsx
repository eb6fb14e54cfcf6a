// Shows a value, or the difference between two.

import { structuredPatch } from "diff";
import { useMemo, useState } from "preact/hooks";

import { type Bytes, hexDump } from "./bytes";
import { readable } from "./formats";
import { Badge, size } from "./ui";

/** A longer text is shown on request, and without highlighting. */
const CHARACTERS_MAX = 50_000;
const DIFF_TIMEOUT_MS = 300;
const DIFF_LINES_MAX = 2000;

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
    const { format, text } = readable(value);
    const shown = isWhole ? text : text.slice(0, CHARACTERS_MAX);
    const isPlain = isWhole || format === "text" || format === "binary";
    return (
      <>
        <div class="row">
          <Badge>{format}</Badge>
          <span class="muted">{size(value.length)}</span>
        </div>
        <pre tabIndex={0} aria-label="Value">
          {isPlain ? shown : shown.split("\n").map(highlight)}
        </pre>
        {shown !== text && <button onClick={() => setWhole(true)}>Show all</button>}
      </>
    );
  }, [value, isWhole]);
}

export function Diff({ from, to }: { from: Bytes; to: Bytes }) {
  return useMemo(() => {
    if (from === to) return <p class="empty">The values are equal.</p>;
    let texts = [from, to].map((value) => readable(value).text);
    // Indenting JSON can hide a difference.
    if (texts[0] === texts[1]) texts = [from, to].map(hexDump);
    const [before, after] = texts.map((text) => text && text + "\n");
    const patch = structuredPatch("", "", before, after, "", "", { timeout: DIFF_TIMEOUT_MS });
    const lines = patch?.hunks.flatMap((hunk) => [`@@ line ${hunk.newStart}`, ...hunk.lines]);
    if (!lines || lines.length > DIFF_LINES_MAX)
      return <p class="empty">The values differ too much to compare them.</p>;
    return (
      <pre tabIndex={0} aria-label="Difference">
        {lines.map((line) =>
          line[0] === "+" ? <ins>{line}</ins> : line[0] === "-" ? <del>{line}</del> : <div class="muted">{line}</div>,
        )}
      </pre>
    );
  }, [from, to]);
}
