// The Keys page: one level of the tree, beside a key or the live changes.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import { type KeyRange, call, usePoll, useWindowEvent, watch } from "./api";
import { type Bytes, parseKey, showKey } from "./bytes";
import { Editor } from "./editor";
import { KeyPanel } from "./key";
import { type Query, href, keyHref } from "./links";
import { Badge, Card, KeyLink, Loaded, Table, clock, number, size, submit } from "./ui";

interface Tree {
  /** A group of keys has a count, and a key has a size. */
  entries: { key: string; count?: number; bytes?: number }[];
  next: string | null;
  count: number;
  /** The parts of the prefix that the user may read. */
  ranges: KeyRange[];
}

const CHANGES_MAX = 20;
/** Beyond this rate the watch stops, so that an open page is no load of its own. */
const WATCH_BYTES_PER_S_MAX = 4e6;

export function KeysPage({ query }: { query: Query }) {
  const { prefix = "", from = "", key: name = "" } = query;
  const search = useRef<HTMLInputElement>(null);
  useWindowEvent("keydown", (event) => {
    if ((event as KeyboardEvent).key !== "/" || (event.target as Element).matches("input, textarea")) return;
    event.preventDefault();
    search.current!.focus();
    search.current!.select();
  });
  useLayoutEffect(() => void (search.current!.value = showKey(prefix)), [prefix]);
  return (
    <>
      <form
        class="row"
        role="search"
        onSubmit={submit((fields) => (location.hash = href("keys", { prefix: parseKey(fields.prefix) })))}
      >
        <input
          ref={search}
          class="mono grow"
          name="prefix"
          aria-label="Prefix"
          placeholder="Search by prefix (press /)"
          autocomplete="off"
        />
        <button>Search</button>
        <a class="button primary" href={href("keys", { prefix, new: "" })}>
          New key
        </a>
      </form>
      <Level key={href("", { prefix, from })} prefix={prefix} from={from} name={name} isNew={"new" in query} />
    </>
  );
}

function moveFocus(event: KeyboardEvent) {
  const link = event.target as HTMLElement;
  const next = { ArrowDown: link.nextElementSibling, ArrowUp: link.previousElementSibling }[event.key];
  if (!(next instanceof HTMLElement)) return;
  event.preventDefault();
  next.focus();
}

function Level({ prefix, from, name, isNew }: { prefix: Bytes; from: Bytes; name: Bytes; isNew: boolean }) {
  const tree = usePoll(async () => call<Tree>("tree", { key: btoa(prefix), from: btoa(from) }), 1000);
  const list = useRef<HTMLElement>(null);
  // The link that led here is gone, and the focus with it.
  useLayoutEffect(() => {
    if (document.activeElement === document.body && !name)
      list.current?.querySelector("a")?.focus({ preventScroll: true });
  }, [!tree.data]);
  const parts = Array.from(prefix.matchAll(/^\/[^/]*\/?|[^/]*\/|[^/]+/g));
  const shared = prefix.lastIndexOf("/") + 1;
  return (
    <div class="grid sidebar">
      <Card title="Keys" note={tree.data && number(tree.data.count)}>
        <nav class="crumbs mono" aria-label="Path">
          <a href="#keys">all</a>
          {parts.map((part) => (
            <a href={href("keys", { prefix: prefix.slice(0, part.index) + part[0] })}>{showKey(part[0])}</a>
          ))}
        </nav>
        <Loaded from={tree}>
          {({ entries, next }) => (
            <>
              <nav ref={list} class="tree" aria-label="Tree" onKeyDown={moveFocus}>
                {entries.map(({ key: encoded, count, bytes }) => {
                  const key = atob(encoded);
                  return (
                    <a
                      key={key}
                      class={count ? "group" : ""}
                      href={href("keys", count ? { prefix: key } : { prefix, from, key })}
                      aria-current={!count && key === name}
                    >
                      <span class="mono">{showKey(key.slice(shared) || key)}</span>
                      <span class="muted nowrap">
                        {count ? `${number(count)} ${count > 1 ? "keys" : "key"} ›` : size(bytes)}
                      </span>
                    </a>
                  );
                })}
                {!entries.length && <p class="empty">No keys that you may read.</p>}
              </nav>
              {next && <a href={href("keys", { prefix, from: atob(next) })}>Next page</a>}
            </>
          )}
        </Loaded>
      </Card>
      <div class="stack">
        {isNew ? (
          <Card title="New key">
            <Editor
              name={prefix}
              draft={{ action: "Create", value: "" }}
              onClose={(key) => (location.hash = key ? keyHref(key) : href("keys", { prefix }))}
            />
          </Card>
        ) : name ? (
          <KeyPanel key={name} name={name} />
        ) : (
          !!tree.data?.ranges.length && <Changes ranges={tree.data.ranges} />
        )}
      </div>
    </div>
  );
}

function Changes({ ranges }: { ranges: KeyRange[] }) {
  const [changes, setChanges] = useState<{ time: number; key: Bytes; revision: string; isDelete: boolean }[]>([]);
  const [stopped, setStopped] = useState("");
  const [isLive, setLive] = useState(false);
  const [isHidden, setHidden] = useState(document.hidden);
  useWindowEvent("visibilitychange", () => setHidden(document.hidden));
  useEffect(() => {
    if (stopped || isHidden) return;
    const abort = new AbortController();
    const stop = (why: string) => abort.signal.aborted || setStopped(why);
    let [newest, second, received] = [changes, 0, 0];
    const timer = setInterval(() => setChanges(newest), 250);
    watch(ranges, abort.signal, (events, bytes) => {
      const time = Math.floor(Date.now() / 1e3);
      [second, received] = [time, bytes + (time === second ? received : 0)];
      const added = events
        .slice(-CHANGES_MAX)
        .map(({ type, kv }) => ({ time, key: atob(kv.key), revision: kv.mod_revision, isDelete: !!type }));
      newest = [...added.reverse(), ...newest].slice(0, CHANGES_MAX);
      setLive(true);
      if (received > WATCH_BYTES_PER_S_MAX) stop("Too many changes; choose a longer prefix.");
    }).then(
      () => stop("The watch has ended."),
      (error: Error) => stop(error.message),
    );
    return () => {
      abort.abort();
      clearInterval(timer);
      setLive(false);
    };
  }, [stopped, isHidden, JSON.stringify(ranges)]);
  const note = (
    <span class="row">
      {stopped || (isLive && <Badge tone="good">watching</Badge>)}
      <button onClick={() => setStopped(stopped ? "" : "Paused")}>{stopped ? "Resume" : "Pause"}</button>
    </span>
  );
  return (
    <Card title="Live changes" note={note}>
      <Table
        rows={changes}
        id={(row) => `${row.revision} ${row.key}`}
        empty="Changes under this prefix appear here."
        columns={[
          ["Time", (row) => <span class="nowrap">{clock(row.time)}</span>],
          ["Event", (row) => (row.isDelete ? <Badge tone="bad">delete</Badge> : <Badge>put</Badge>)],
          ["Key", (row) => <KeyLink name={row.key} />],
          ["Revision", (row) => row.revision, "number"],
        ]}
      />
    </Card>
  );
}
