// The page of leases, locks and elections, and those of one lease or lock.

import { useEffect, useState } from "preact/hooks";

import { type Client, call, usePoll } from "./api";
import { type Bytes, showKey } from "./bytes";
import { type Member, memberName } from "./cluster";
import { type Query, href } from "./links";
import { Badge, Bar, Card, type Column, KeyLink, Loaded, Table, Who, duration, number, submit } from "./ui";

interface Lease {
  id: string;
  granted_s: number | null;
  left_s: number | null;
  client: Client | null;
  keys: string[];
  truncated: boolean[];
  key_count: number;
  key_count_partial: boolean;
}
interface Contender extends Lease {
  place: number;
  /** Unless it is damaged. */
  value: string | null;
  value_truncated: boolean;
}
interface Lock {
  prefix: string;
  count: number;
  contenders: Contender[];
}
type QueueRow = Contender & { lock: Lock };

interface Props {
  query: Query;
  /** The column of clients, which only root has. */
  clients: Column<Lease>[];
}

const timeLeft = ({ left_s, granted_s }: Lease) =>
  granted_s ? (
    <Bar share={(left_s ?? 0) / granted_s}>
      {duration(left_s)} of {duration(granted_s)}
    </Bar>
  ) : (
    "no lease"
  );

const leaseLink = ({ id }: Lease) => (
  <a class="mono" href={href("leases", { lease: id })}>
    {id}
  </a>
);

/** The start of a key or a value, with a link to the keys that have the rest. */
const Truncated = ({ start, prefix }: { start: Bytes; prefix: Bytes }) => (
  <a class="mono" href={href("keys", { prefix })}>
    {showKey(start)}… <Badge>truncated</Badge>
  </a>
);

/** Polls a list. The first call omits the time left, so that the page does not wait for the leader. */
function useList<T>(path: string, request: object, intervalMs: number) {
  const [isShown, setShown] = useState(false);
  const load = () => call<T & { next: string | null; partial?: boolean }>(path, { ...request, skip_ttl: !isShown });
  const list = usePoll(load, intervalMs, [isShown]);
  useEffect(() => setShown(!!list.data), [!list.data]);
  return list;
}

export function LeasesPage({ query, members, isRoot }: { query: Query; members: Member[]; isRoot: boolean }) {
  const others = members.filter((member) => !member.local);
  const unseen = (
    <span class="muted">{others.length ? "at another member, or not seen lately" : "not seen lately"}</span>
  );
  const client = ({ client, granted_s }: Lease) => (client || !granted_s ? <Who client={client} /> : unseen);
  const clients: Column<Lease>[] = isRoot ? [["Client", client]] : [];
  return (
    <>
      {(query.lease || query.lock) && <a href="#leases">All leases and locks</a>}
      {!query.lease && <Locks query={query} clients={clients} />}
      {!query.lock && <Leases query={query} clients={clients} />}
      {isRoot && others.length > 0 && (
        <p class="row muted">
          A member knows only the clients that grant or renew leases through it. The other members:
          {others.map(memberName)}
        </p>
      )}
    </>
  );
}

function lockName({ place, lock }: QueueRow) {
  const prefix = atob(lock.prefix);
  return (
    place === lock.contenders[0].place && (
      <a class="mono" href={href("keys", { prefix })}>
        {showKey(prefix.slice(0, -1))}
      </a>
    )
  );
}

/** The candidates of an election have values, and the contenders for a lock have none. */
function state({ place, value, lock }: QueueRow) {
  return place ? (
    <Badge>
      waits, {place} of {number(lock.count - 1)}
    </Badge>
  ) : (
    <Badge tone="good">{value === "" ? "holds" : "leads"}</Badge>
  );
}

/** Links to the rest of a queue, after the last row that is shown of it. */
function moreWaiters({ place, lock }: QueueRow, isOnePage: boolean) {
  const rest = lock.count - place - 1;
  const link = href("leases", { lock: atob(lock.prefix), from: `${isOnePage ? place + 1 : 0}` });
  return rest > 0 && place === lock.contenders.at(-1)!.place && <a href={link}>and {number(rest)} more</a>;
}

function contenderValue({ value, value_truncated, lock }: QueueRow) {
  if (value === null) return <Badge tone="bad">damaged</Badge>;
  if (value_truncated) return <Truncated start={atob(value)} prefix={atob(lock.prefix)} />;
  return value && <span class="mono">{showKey(atob(value))}</span>;
}

function Locks({ query: { lock, locks: first = "", from }, clients }: Props) {
  const request = lock ? { key: btoa(lock), place: Number(from) || 0 } : { from: btoa(first) };
  const locks = useList<{ locks: Lock[] }>(lock ? "lock" : "locks", request, 2000);
  return (
    <Card title="Locks and elections" note={locks.data?.partial && "the search met its limit, so some may be missing"}>
      <Loaded from={locks}>
        {({ locks, next }) => (
          <>
            <Table<QueueRow>
              rows={locks.flatMap((lock) => lock.contenders.map((contender) => ({ ...contender, lock })))}
              empty={lock ? "No contenders on this page." : "No locks or elections."}
              columns={[
                ["Name", lockName],
                [
                  "State",
                  (row) => (
                    <>
                      {state(row)} {moreWaiters(row, !!lock)}
                    </>
                  ),
                ],
                ["Value", contenderValue],
                ...clients,
                ["Lease", leaseLink],
                ["Time left", timeLeft, "number"],
              ]}
            />
            {next && <a href={href("leases", { locks: atob(next) })}>Next page</a>}
          </>
        )}
      </Loaded>
    </Card>
  );
}

/** The page of one lease has a link to its next keys instead of their number. */
function leaseKeys({ id, keys, truncated, key_count, key_count_partial }: Lease, isOnePage: boolean) {
  return (
    <>
      {keys
        .map((key) => atob(key))
        .map((key, at) => (
          <div>{truncated[at] ? <Truncated start={key} prefix={key} /> : <KeyLink name={key} />}</div>
        ))}
      {!isOnePage && key_count > keys.length && (
        <a href={href("leases", { lease: id })}>
          and {key_count_partial && "at least "}
          {number(key_count - keys.length)} more
        </a>
      )}
    </>
  );
}

function Leases({ query: { lease, from = "" }, clients }: Props) {
  const request = lease ? { lease, from: btoa(from) } : { lease: from };
  const leases = useList<{ leases: Lease[] }>(lease ? "lease" : "leases", request, 1000);
  const search = (
    <form onSubmit={submit((fields) => (location.hash = href("leases", fields)))}>
      <input
        name="from"
        aria-label="Start at lease ID"
        placeholder="Start at lease ID"
        pattern="[0-9a-fA-F]{0,16}"
        defaultValue={lease ?? from}
      />
    </form>
  );
  return (
    <Card title="Leases" note={search}>
      <Loaded from={leases}>
        {({ leases, next, partial }) => (
          <>
            <Table
              rows={leases}
              id={(row) => row.id}
              empty={lease ? "This lease has ended, or has no key that you may read." : "No leases."}
              columns={[
                ["Lease", leaseLink],
                ["Keys", (row) => leaseKeys(row, !!lease)],
                ...clients,
                ["Time left", timeLeft, "number"],
              ]}
            />
            {partial && <p class="muted">The search met its limit. Start at a later lease ID to find more.</p>}
            {next && <a href={href("leases", lease ? { lease, from: atob(next) } : { from: next })}>Next page</a>}
          </>
        )}
      </Loaded>
    </Card>
  );
}
