// The page of leases, locks and elections.

import { useEffect, useState } from "preact/hooks";

import { type Client, call, usePoll } from "./api";
import { showKey } from "./bytes";
import { href } from "./links";
import { Badge, Bar, Card, KeyLink, Loaded, Table, Who, duration, number, submit } from "./ui";

interface Lease {
  id: string;
  granted_s: number | null;
  left_s: number | null;
  client: Client | null;
  keys: string[];
  truncated: boolean[];
  key_count: number;
  key_count_partial: boolean;
  value: string;
}
interface Lock {
  prefix: string;
  count: number;
  contenders: Lease[];
}

const timeLeft = ({ left_s, granted_s }: Lease) =>
  granted_s ? (
    <Bar share={(left_s ?? 0) / granted_s}>
      {duration(left_s)} of {duration(granted_s)}
    </Bar>
  ) : (
    "no lease"
  );

/** The candidates of an election have values, and the contenders for a lock have none. */
function state({ place, value, lock }: Lease & { place: number; lock: Lock }) {
  return place ? (
    <Badge>
      waits, {place} of {number(lock.count - 1)}
    </Badge>
  ) : (
    <Badge tone="good">{value ? "leads" : "holds"}</Badge>
  );
}

/** Polls a list. The first call omits the time left, so that the page does not wait for the leader. */
function useList<T>(path: string, request: object, intervalMs: number) {
  const [isShown, setShown] = useState(false);
  const list = usePoll(() => call<T & { partial: boolean }>(path, { ...request, skip_ttl: !isShown }), intervalMs, [
    isShown,
  ]);
  useEffect(() => setShown(!!list.data), [!list.data]);
  return list;
}

export function LeasesPage({ first }: { first: string }) {
  const leases = useList<{ leases: Lease[]; next: string | null }>("leases", { lease: first }, 1000);
  const locks = useList<{ locks: Lock[] }>("locks", {}, 2000);
  const search = (
    <form onSubmit={submit((fields) => (location.hash = href("leases", fields)))}>
      <input
        name="from"
        aria-label="Start at lease ID"
        placeholder="Start at lease ID"
        pattern="[0-9a-fA-F]{0,16}"
        defaultValue={first}
      />
    </form>
  );
  return (
    <>
      <Card
        title="Locks and elections"
        note={locks.data?.partial && "the search met its limit, so some may be missing"}
      >
        <Loaded from={locks}>
          {({ locks }) => (
            <Table
              rows={locks.flatMap((lock) => lock.contenders.map((lease, place) => ({ ...lease, place, lock })))}
              empty="No locks or elections."
              columns={[
                [
                  "Name",
                  ({ place, lock }) =>
                    !place && (
                      <a class="mono" href={href("keys", { prefix: atob(lock.prefix) })}>
                        {showKey(atob(lock.prefix).slice(0, -1))}
                      </a>
                    ),
                ],
                ["State", state],
                ["Value", (row) => <span class="mono">{showKey(atob(row.value))}</span>],
                ["Client", (row) => <Who client={row.client} />],
                [
                  "Lease",
                  (row) => (
                    <a class="mono" href={href("leases", { from: row.id })}>
                      {row.id}
                    </a>
                  ),
                ],
                ["Time left", timeLeft, "number"],
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Card title="Leases" note={search}>
        <Loaded from={leases}>
          {({ leases, next, partial }) => (
            <>
              <Table
                rows={leases}
                id={(row) => row.id}
                empty="No leases."
                columns={[
                  ["Lease", (row) => <span class="mono nowrap">{row.id}</span>],
                  [
                    "Keys",
                    ({ keys, truncated, key_count, key_count_partial }) => (
                      <>
                        {keys.map((key, at) => (
                          <div>
                            {truncated[at] ? (
                              <a class="mono" href={href("keys", { prefix: atob(key) })}>
                                {showKey(atob(key))}… <Badge>truncated</Badge>
                              </a>
                            ) : (
                              <KeyLink name={atob(key)} />
                            )}
                          </div>
                        ))}
                        {key_count > keys.length && (
                          <span class="muted">
                            and {key_count_partial && "at least "}
                            {number(key_count - keys.length)} more
                          </span>
                        )}
                      </>
                    ),
                  ],
                  ["Client", (row) => <Who client={row.client} />],
                  ["Time left", timeLeft, "number"],
                ]}
              />
              {partial && <p class="muted">The search met its limit. Start at a later lease ID to find more.</p>}
              {next && <a href={href("leases", { from: next })}>Next page</a>}
            </>
          )}
        </Loaded>
      </Card>
    </>
  );
}
