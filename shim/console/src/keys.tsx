// The Keys page: one level of the tree, beside a key or the live changes.

import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { type KeyRange, READ_ONLY, type ReadOnly, call, usePoll, useWindowEvent } from "./api";
import { type Bytes, parseKey, showKey } from "./bytes";
import { Changes, type Trouble } from "./changes";
import { Editor } from "./editor";
import { kept } from "./kept";
import { KeyPanel } from "./key";
import { type Query, href, keyHref, newKeyHref } from "./links";
import { Alert, Badge, Card, EscapeHint, Loaded, number, size, submit } from "./ui";

interface Tree {
  /** A group of keys has a count, and a key has a size unless it is deleted. */
  entries: { key: string; count?: number; bytes?: number }[];
  next: string | null;
  count: number;
  /** The parts of the prefix that the user may read. */
  ranges: KeyRange[];
  /** Whether those are less than all. */
  restricted: boolean;
  /** Whether the prefix is the name of a deleted key that still has versions. */
  deleted: boolean;
  read_only: ReadOnly;
}

interface Props {
  query: Query;
  trouble: Trouble;
}

export function KeysPage({ query, trouble }: Props) {
  const { prefix = "", from = "" } = query;
  const [typed, setTyped] = useState("");
  const search = useRef<HTMLInputElement>(null);
  useWindowEvent("keydown", (event) => {
    if ((event as KeyboardEvent).key !== "/" || (event.target as Element).matches("input, textarea")) return;
    event.preventDefault();
    search.current!.focus();
    search.current!.select();
  });
  useLayoutEffect(() => setTyped(showKey(prefix)), [prefix]);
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
          value={typed}
          onInput={(event) => setTyped(event.currentTarget.value)}
        />
        <button>Search</button>
      </form>
      <EscapeHint text={typed} />
      <Level key={href("", { prefix, from })} query={query} trouble={trouble} />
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

function Level({ query, trouble }: Props) {
  const { prefix = "", from = "", key: name = "" } = query;
  const isNew = "new" in query;
  const tree = usePoll(async () => call<Tree>("tree", { key: btoa(prefix), from: btoa(from) }), 1000);
  // What opens is at the top, also in a narrow window.
  useLayoutEffect(() => {
    if (name || isNew) scrollTo(0, 0);
  }, [name, isNew]);
  const parts = Array.from(prefix.matchAll(/^\/[^/]*\/?|[^/]*\/|[^/]+/g));
  const readOnly = tree.data?.read_only;
  const note = tree.data && (
    <span class="row">
      {number(tree.data.count)}
      {readOnly ? (
        <Badge>read-only</Badge>
      ) : (
        <a class="button primary" href={newKeyHref(prefix)}>
          New key
        </a>
      )}
    </span>
  );
  return (
    <div class="grid keys">
      <Card title="Keys" note={note}>
        <nav class="crumbs mono" aria-label="Path">
          <a href="#keys">all</a>
          {parts.map((part) => (
            <a href={href("keys", { prefix: prefix.slice(0, part.index) + part[0] })}>{showKey(part[0])}</a>
          ))}
        </nav>
        <Loaded from={tree}>{(tree) => <Entries tree={tree} prefix={prefix} from={from} name={name} />}</Loaded>
      </Card>
      <div class={name || isNew ? "stack opened" : "stack"}>
        {isNew ? (
          <Card title="New key">
            <Alert>{readOnly && READ_ONLY[readOnly]}</Alert>
            <NewKey prefix={prefix} />
          </Card>
        ) : name ? (
          <KeyPanel key={name} name={name} />
        ) : (
          tree.data && (
            <Changes prefix={prefix} ranges={tree.data.ranges} isRestricted={tree.data.restricted} trouble={trouble} />
          )
        )}
      </div>
    </div>
  );
}

function NewKey({ prefix }: { prefix: Bytes }) {
  const link = newKeyHref(prefix);
  const draft = kept.drafts.get(link) ?? { action: "Create", name: prefix, value: "" };
  const close = (key?: Bytes) => (location.hash = key ? keyHref(key) : href("keys", { prefix }));
  return <Editor link={link} draft={draft} onClose={close} />;
}

function Entries({ tree, prefix, from, name }: { tree: Tree; prefix: Bytes; from: Bytes; name: Bytes }) {
  const list = useRef<HTMLElement>(null);
  // The link that led here is gone, and the focus with it.
  useLayoutEffect(() => {
    if (document.activeElement === document.body && !name)
      list.current!.querySelector("a")?.focus({ preventScroll: true });
  }, []);
  const shared = prefix.lastIndexOf("/") + 1;
  const entries = tree.deleted && !from ? [{ key: btoa(prefix) }, ...tree.entries] : tree.entries;
  return (
    <>
      <nav ref={list} class="tree" aria-label="Tree" onKeyDown={moveFocus}>
        {entries.map(({ key: encoded, count, bytes }: Tree["entries"][number]) => {
          const key = atob(encoded);
          const detail = bytes === undefined ? <Badge tone="bad">deleted</Badge> : size(bytes);
          return (
            <a
              key={key}
              class={count ? "group" : ""}
              href={href("keys", count ? { prefix: key } : { prefix, from, key })}
              aria-current={!count && key === name}
            >
              <span class="mono">{showKey(key.slice(shared) || key)}</span>
              <span class="muted nowrap">{count ? `${number(count)} ${count > 1 ? "keys" : "key"} ›` : detail}</span>
            </a>
          );
        })}
        {!entries.length && (
          <p class="empty">
            {tree.restricted ? "No keys that you may read." : "No keys."} To find a deleted key, search for its full
            name.
          </p>
        )}
      </nav>
      {tree.next && <a href={href("keys", { prefix, from: atob(tree.next) })}>Next page</a>}
    </>
  );
}
