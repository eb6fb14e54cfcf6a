// One key: its value, its versions and their differences.

import { useState } from "preact/hooks";

import { type KeyValue, READ_ONLY, type ReadOnly, call, get, usePoll } from "./api";
import { type Bytes, showKey } from "./bytes";
import { type Draft, Editor } from "./editor";
import { kept } from "./kept";
import { href, keyHref } from "./links";
import { Alert, Badge, Card, Loaded, Table, size } from "./ui";
import { Change, Value } from "./value";

interface History {
  /** Newest first. Version 0 is a deletion. */
  versions: { revision: number; version: number; bytes: number }[];
  next: number | null;
  newest: number | null;
  compacted: number;
  read_only: ReadOnly;
}

const REPAIR_POLL_MS = 2000;

/** Reads the current version, the chosen one, and the one before that. */
function useValues(name: Bytes, history: History | undefined, chosen: number | undefined) {
  const [awaitsRepair, setAwaitsRepair] = useState(false);
  const read = async () => {
    if (!history) return undefined;
    const revision = chosen ?? history.newest ?? 0;
    // The oldest version may have been written before the compacted revision.
    const [current, old, previous] = await Promise.all([
      get(name, 0),
      chosen ? get(name, Math.max(revision, history.compacted)) : undefined,
      revision > history.compacted ? get(name, revision - 1) : undefined,
    ]);
    setAwaitsRepair([current, old, previous].some((kv) => kv?.isUnreadable));
    return { current, shown: chosen ? old : current, previous };
  };
  return usePoll(read, awaitsRepair ? REPAIR_POLL_MS : null, [
    chosen,
    history?.newest,
    history?.compacted,
    awaitsRepair,
  ]);
}

export function KeyPanel({ name }: { name: Bytes }) {
  const [revision, setPage] = useState<number | null>(null);
  const [writes, setWrites] = useState(0);
  const [chosen, choose] = useState<number>();
  const [draft, setDraft] = useState(kept.drafts.get(keyHref(name)));
  const history = usePoll(() => call<History>("versions", { key: btoa(name), revision }), 1000, [revision, writes]);
  const values = useValues(name, history.data, chosen);
  const close = (written?: Bytes) => {
    setDraft(undefined);
    if (!written) return;
    choose(undefined);
    setPage(null);
    setWrites(writes + 1);
  };
  const { current, shown, previous } = values.data ?? {};
  const isCurrent = shown?.mod_revision === current?.mod_revision;
  const readOnly = history.data?.read_only ?? null;
  return (
    <div class="grid versions">
      <div class="stack">
        <Card
          title={showKey(name)}
          note={shown && `revision ${shown.mod_revision}${isCurrent ? "" : ", an old version"}`}
        >
          {draft ? (
            <Editor link={keyHref(name)} draft={draft} onClose={close} />
          ) : (
            <Loaded from={{ data: values.data, error: history.error ?? values.error }}>
              {() =>
                shown ? (
                  <Version name={name} shown={shown} current={current} readOnly={readOnly} onDraft={setDraft} />
                ) : (
                  <p class="empty">The key does not exist at this revision.</p>
                )
              }
            </Loaded>
          )}
        </Card>
        {previous && !draft && !shown?.isUnreadable && (
          <Card title={`Changes from revision ${previous.mod_revision}`}>
            <Change from={previous} to={atob(shown?.value ?? "")} />
          </Card>
        )}
      </div>
      <Loaded from={history} isQuiet>
        {(history) => <Versions {...history} chosen={chosen} isLocked={!!draft} choose={choose} setPage={setPage} />}
      </Loaded>
    </div>
  );
}

interface VersionProps {
  name: Bytes;
  shown: KeyValue;
  current?: KeyValue;
  readOnly: ReadOnly;
  onDraft: (draft: Draft) => void;
}

/** A value, and the writes that can succeed from here. */
function Version({ name, shown, current: base, readOnly, onDraft }: VersionProps) {
  const value = atob(shown.value ?? "");
  const lease = shown.lease && BigInt.asUintN(64, BigInt(shown.lease)).toString(16).padStart(16, "0");
  return (
    <>
      {shown.isUnreadable ? (
        <Alert>This member cannot read this value. It may be damaged.</Alert>
      ) : (
        <Value value={value} />
      )}
      <div class="row">
        {readOnly ? (
          <span class="muted">{READ_ONLY[readOnly]}</span>
        ) : shown.mod_revision === base?.mod_revision ? (
          <>
            <button onClick={() => onDraft({ action: "Save", name, base, value })}>
              {shown.isUnreadable ? "Overwrite…" : "Edit"}
            </button>
            <button onClick={() => onDraft({ action: "Delete", name, base, value: "" })}>Delete…</button>
          </>
        ) : (
          !shown.isUnreadable && (
            <button
              class="primary"
              onClick={() => onDraft({ action: "Restore", name, base, lease: shown.lease, value })}
            >
              Restore this version…
            </button>
          )
        )}
        {lease && <a href={href("leases", { lease })}>Lease {lease}</a>}
      </div>
    </>
  );
}

interface VersionsProps extends History {
  chosen?: number;
  isLocked: boolean;
  choose: (revision?: number) => void;
  setPage: (revision: number | null) => void;
}

function Versions({ versions, next, newest, compacted, chosen, isLocked, choose, setPage }: VersionsProps) {
  return (
    <Card title="Versions" note={compacted > 0 && `compacted at revision ${compacted}`}>
      <Table
        rows={versions}
        id={(row) => row.revision}
        empty="No versions."
        columns={[
          [
            "Revision",
            ({ revision }) => (
              <button
                disabled={isLocked}
                aria-pressed={revision === (chosen ?? newest)}
                onClick={() => choose(revision === newest ? undefined : revision)}
              >
                {revision}
              </button>
            ),
          ],
          [
            "Version",
            (row) => (
              <>
                {row.version || <Badge tone="bad">deleted</Badge>} {row.revision === newest && <Badge>newest</Badge>}
              </>
            ),
          ],
          ["Size", (row) => size(row.bytes), "number"],
        ]}
      />
      <div class="row">
        {newest && versions[0]?.revision !== newest && <button onClick={() => setPage(null)}>Newest</button>}
        {next && <button onClick={() => setPage(next)}>Older</button>}
      </div>
    </Card>
  );
}
