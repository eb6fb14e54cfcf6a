// One key: its value, its versions and their differences.

import { useState } from "preact/hooks";

import { type KeyValue, call, get, usePoll } from "./api";
import { type Bytes, showKey } from "./bytes";
import { type Draft, Editor } from "./editor";
import { href } from "./links";
import { Badge, Card, Loaded, Table, size } from "./ui";
import { Diff, Value } from "./value";

interface History {
  /** Newest first. Version 0 is a deletion. */
  versions: { revision: number; version: number; bytes: number }[];
  next: number | null;
  newest: number | null;
  compacted: number;
}

const valueOf = (kv?: KeyValue) => atob(kv?.value ?? "");

export function KeyPanel({ name }: { name: Bytes }) {
  const [revision, setPage] = useState<number | null>(null);
  const [writes, setWrites] = useState(0);
  const history = usePoll(async () => call<History>("versions", { key: btoa(name), revision }), 1000, [
    revision,
    writes,
  ]);
  return (
    <Loaded from={history}>
      {(history) => <Versions name={name} history={history} setPage={setPage} onWrite={() => setWrites(writes + 1)} />}
    </Loaded>
  );
}

interface Props {
  name: Bytes;
  history: History;
  setPage: (revision: number | null) => void;
  onWrite: () => void;
}

function Versions({ name, history: { versions, next, newest, compacted }, setPage, onWrite }: Props) {
  const [chosen, choose] = useState<number>();
  const [draft, setDraft] = useState<Draft>();
  const values = usePoll(
    async () => {
      const revision = chosen ?? newest ?? 0;
      // The oldest version may have been written before the compacted revision.
      const [current, old, previous] = await Promise.all([
        get(name, 0),
        chosen ? get(name, Math.max(revision, compacted)) : undefined,
        revision > compacted ? get(name, revision - 1) : undefined,
      ]);
      return { current, shown: chosen ? old : current, previous };
    },
    null,
    [chosen, newest, compacted],
  );
  const close = (written?: Bytes) => {
    setDraft(undefined);
    if (!written) return;
    choose(undefined);
    setPage(null);
    onWrite();
  };
  const { current: base, shown, previous } = values.data ?? {};
  const isCurrent = shown?.mod_revision === base?.mod_revision;
  const lease = shown?.lease && BigInt.asUintN(64, BigInt(shown.lease)).toString(16).padStart(16, "0");
  return (
    <div class="grid versions">
      <div class="stack">
        <Card
          title={showKey(name)}
          note={shown && `revision ${shown.mod_revision}${isCurrent ? "" : ", an old version"}`}
        >
          {draft ? (
            <Editor name={name} draft={draft} onClose={close} />
          ) : (
            <Loaded from={values}>
              {() =>
                shown ? (
                  <>
                    <Value value={valueOf(shown)} />
                    <div class="row">
                      {isCurrent ? (
                        <>
                          <button onClick={() => setDraft({ action: "Save", base, value: valueOf(shown) })}>
                            Edit
                          </button>
                          <button onClick={() => setDraft({ action: "Delete", base, value: "" })}>Delete…</button>
                        </>
                      ) : (
                        <button
                          class="primary"
                          onClick={() =>
                            setDraft({ action: "Restore", base, lease: shown.lease, value: valueOf(shown) })
                          }
                        >
                          Restore this version…
                        </button>
                      )}
                      {lease && <a href={href("leases", { from: lease })}>Lease {lease}</a>}
                    </div>
                  </>
                ) : (
                  <p class="empty">The key does not exist at this revision.</p>
                )
              }
            </Loaded>
          )}
        </Card>
        {previous && !draft && (
          <Card title={`Changes from revision ${previous.mod_revision}`}>
            <Diff from={valueOf(previous)} to={valueOf(shown)} />
          </Card>
        )}
      </div>{" "}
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
                  disabled={!!draft}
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
    </div>
  );
}
