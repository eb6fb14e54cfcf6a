// The card of live changes. It is green only while a watch is open on a member that keeps up.

import { useEffect, useRef, useState } from "preact/hooks";

import { type KeyRange, useWindowEvent } from "./api";
import type { Bytes } from "./bytes";
import { Feed, ROWS_MAX, TooManyChanges, rowId } from "./feed";
import { kept } from "./kept";
import { Alert, Badge, Card, KeyLink, Table, clock } from "./ui";

const RETRY_MS = 2000;
const REDRAW_MS = 250;
const TONES = { put: "", delete: "bad", gap: "warning" };

/** What can silence a watch that is open. */
export interface Trouble {
  /** Whether the member does not respond or has no leader. */
  isCutOff: boolean;
  hasDamage: boolean;
}

interface Props {
  prefix: Bytes;
  /** The parts of the prefix that the user may read. */
  ranges: KeyRange[];
  isRestricted: boolean;
  trouble: Trouble;
}

export function Changes({ prefix, ranges, isRestricted, trouble }: Props) {
  const feed = kept.feeds.get(prefix) ?? new Feed();
  kept.feeds.set(prefix, feed);
  const [rows, setRows] = useState(() => feed.list());
  const [paused, setPaused] = useState("");
  const [state, setState] = useState<{ isWatching?: boolean; error?: string }>({});
  const [isHidden, setHidden] = useState(document.hidden);
  useWindowEvent("visibilitychange", () => setHidden(document.hidden));
  const hasDamage = useRef(false);
  hasDamage.current = trouble.hasDamage;
  useEffect(() => {
    if (paused || isHidden || !ranges.length) return;
    const abort = new AbortController();
    const redraw = setInterval(() => setRows(feed.list()), REDRAW_MS);
    const follow = (): unknown =>
      abort.signal.aborted ||
      feed.follow(ranges, abort.signal, () => setState({ isWatching: true })).then(follow, fail);
    const fail = (error: Error) => {
      if (abort.signal.aborted) return;
      if (error instanceof TooManyChanges) return setPaused(error.message);
      // No watch gets past a damaged value, and a large one cuts the stream off without a message.
      if (hasDamage.current) feed.skipBacklog("the member has a damaged value");
      setState({ error: error.message });
      setTimeout(follow, RETRY_MS);
    };
    follow();
    return () => {
      abort.abort();
      clearInterval(redraw);
      setRows(feed.list());
      setState({});
    };
  }, [paused, isHidden, JSON.stringify(ranges)]);
  const note = (
    <span class="row">
      {paused}
      {state.isWatching &&
        (trouble.isCutOff || trouble.hasDamage ? (
          <Badge tone="warning">may be behind</Badge>
        ) : (
          <Badge tone="good">watching</Badge>
        ))}
      {state.error && <Badge tone="bad">reconnecting</Badge>}
      <button onClick={() => setPaused(paused ? "" : "Paused")}>{paused ? "Resume" : "Pause"}</button>
    </span>
  );
  return (
    <Card title="Live changes" note={note}>
      <Alert>{ranges.length ? state.error : "You may not read any key with this prefix."}</Alert>
      {isRestricted && ranges.length > 0 && <p class="muted">Only the keys that you may read.</p>}
      <Table
        rows={rows}
        id={rowId}
        empty="Changes under this prefix appear here."
        columns={[
          ["Received", (row) => <span class="nowrap">{clock(row.time)}</span>],
          ["Event", (row) => <Badge tone={TONES[row.kind]}>{row.kind}</Badge>],
          ["Key", (row) => (row.kind === "gap" ? row.text : <KeyLink name={row.text} />)],
          ["Revision", (row) => row.revision, "number"],
        ]}
      />
      {feed.dropped > 0 && (
        <p class="muted">
          These are the newest {ROWS_MAX}. For changes up to revision {feed.dropped}, see the versions of each key.
        </p>
      )}
    </Card>
  );
}
