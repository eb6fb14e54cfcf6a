// The Cluster page, and the banner that all pages share.

import { type Client, type Polled, call, usePoll, SUSPENDED } from "./api";
import { visible } from "./bytes";
import { Charts } from "./charts";
import { WARNING_SHARE, memoryShare, nameOf, percent, problems } from "./problems";
import { Badge, Bar, Card, type Column, Loaded, Table, Who, dateTime, duration, number, size } from "./ui";

export interface Memory {
  used_bytes: number;
  reserved_bytes: number;
  limit_bytes: number;
}

export interface Member {
  id: string;
  name: string;
  client_urls: string[];
  local: boolean;
  role: keyof typeof TONES;
  learner: boolean;
  version: string | null;
  lag: number | null;
  round_trip_s: number | null;
  disk_full: boolean;
  damaged_values: number;
  leaderless: boolean;
  rejected_peer: { id: string; reason: string; split_brain: boolean } | null;
  memory: Memory | null;
  usage: {
    disk_bytes: number;
    fsync_s: number | null;
    requests_per_s: number;
    sent_bytes_per_s: number;
    lagging_watchers: number;
  } | null;
}

export interface Standby {
  source: string;
  /** Only a reachable leader knows the lag and the error. */
  lag_s: number | null;
  error: string | null;
  equal_revision: number;
  different_revision: number | null;
  stop_reason: string | null;
}

export interface Cluster {
  standby: Standby | null;
  term: number;
  revision: number;
  members: Member[];
  alarms: { member: string; name: string }[];
  elections: { time: number; before_start: boolean; term: number; leader: string }[];
  store: { keys: number; bytes: number; quota_bytes: number } | null;
  slow: { time: number; took_s: number; client: Client; request: string; error: string | null }[] | null;
}

const TONES = { leader: "good", follower: "", learner: "", unknown: "", unreachable: "bad" };

export const useCluster = () =>
  usePoll(async () => {
    const cluster = await call<Cluster>("cluster", {}, 3000);
    cluster.members.sort((a, b) => a.name.localeCompare(b.name));
    return cluster;
  }, 1000);

export function Banner({ cluster: { data, error } }: { cluster: Polled<Cluster> }) {
  const found =
    error && error !== SUSPENDED
      ? [{ isSevere: true, what: "The state of the cluster is unknown.", advice: error }]
      : data && problems(data);
  return found?.length ? (
    <div class="banner" role="alert" aria-label="Problems">
      {found.map(({ isSevere, what, advice }) => (
        <p class={isSevere ? "bad" : "warning"}>
          <b>{what}</b> {advice}
        </p>
      ))}
    </div>
  ) : null;
}

/** Links to the same page on another member, if that has a console. */
export function memberName({ id, name, local, usage, client_urls }: Member) {
  const [url, text] = [client_urls.find((url) => /^https?:\/\//.test(url)), <b>{visible(name) || id}</b>];
  if (local)
    return (
      <>
        {text} <span class="muted">this member</span>
      </>
    );
  return usage && url ? <a href={`${url}/console/${location.hash}`}>{text}</a> : text;
}

function memoryText({ used_bytes, reserved_bytes, limit_bytes }: Memory) {
  const reserved = reserved_bytes ? ` + ${size(reserved_bytes)} reserved` : "";
  return `${size(used_bytes)}${reserved}${limit_bytes ? ` of ${size(limit_bytes)}` : ", no limit"}`;
}

function memoryCell({ memory }: Member) {
  if (!memory?.limit_bytes) return memory ? memoryText(memory) : "–";
  const share = memoryShare(memory);
  return (
    <Bar share={share} isHigh={share >= WARNING_SHARE}>
      {memoryText(memory)}
    </Bar>
  );
}

const COLUMNS: Column<Member>[] = [
  ["Member", memberName],
  ["Role", (member) => <Badge tone={TONES[member.role]}>{member.role}</Badge>],
  ["ID", (member) => <span class="mono muted">{member.id}</span>],
  ["Version", (member) => member.version ?? "–"],
  ["Lag (entries)", (member) => number(member.lag), "number"],
  ["Round trip", (member) => duration(member.round_trip_s), "number"],
];

const ROOT_COLUMNS: Column<Member>[] = [
  ...COLUMNS,
  ["Memory", memoryCell, "number"],
  ["On disk", (member) => size(member.usage?.disk_bytes), "number"],
  ["WAL fsync", (member) => duration(member.usage?.fsync_s), "number"],
];

function Figure({ title, value, note }: { title: string; value: string; note: string }) {
  return (
    <section class="card figure" aria-label={title}>
      <span class="muted">{title}</span>
      <strong>{value}</strong>
      <span class="muted">{note}</span>
    </section>
  );
}

/** Shows the member that is closest to its limit, because its alarm stops the whole cluster. */
function MemoryFigure({ members }: { members: Member[] }) {
  const measured = members.filter((member) => member.memory);
  const [fullest] = measured.toSorted((a, b) => memoryShare(b.memory) - memoryShare(a.memory));
  if (!fullest?.memory) return null;
  const { id, memory } = fullest;
  const value = memory.limit_bytes ? percent(memoryShare(memory)) : size(memory.used_bytes);
  return <Figure title="Memory" value={value} note={`${nameOf(members, id)}: ${memoryText(memory)}`} />;
}

function SlowRequests({ slow }: { slow: NonNullable<Cluster["slow"]> }) {
  return (
    <Card title="Slow requests" note="the latest on this member, about one of each second">
      <Table
        rows={slow.toReversed()}
        empty="No slow requests."
        columns={[
          ["Time", (row) => <span class="nowrap">{dateTime(row.time)}</span>],
          ["Client", (row) => <Who client={row.client} />],
          [
            "Request",
            (row) => (
              <>
                <span class="mono">{visible(row.request)}</span> {row.error && <Badge tone="bad">{row.error}</Badge>}
              </>
            ),
          ],
          ["Took", (row) => duration(row.took_s), "number"],
        ]}
      />
    </Card>
  );
}

export function ClusterPage({ cluster, isRoot }: { cluster: Polled<Cluster>; isRoot: boolean }) {
  return (
    <Loaded from={cluster} isQuiet>
      {({ standby, term, revision, members, alarms, elections, store, slow }) => {
        const name = (id: string) => nameOf(members, id);
        const leader = members.find((member) => member.role === "leader");
        const reachable = members.filter((member) => member.role !== "unreachable").length;
        return (
          <>
            <div class="grid figures">
              <Figure title="Leader" value={leader ? name(leader.id) : "none"} note={`term ${term}`} />
              <Figure
                title="Reachable"
                value={
                  members.some((member) => member.role === "unknown") ? "unknown" : `${reachable} of ${members.length}`
                }
                note={`alarms: ${alarms.length || "none"}`}
              />
              {store && <Figure title="Keys" value={number(store.keys)} note={`revision ${number(revision)}`} />}
              {store && (
                <Figure
                  title="Store"
                  value={size(store.bytes)}
                  note={store.quota_bytes > 0 ? `quota ${size(store.quota_bytes)}` : "no quota"}
                />
              )}
              <MemoryFigure members={members} />
              {standby && (
                <Figure
                  title="Standby lag"
                  value={standby.lag_s === null ? "unknown" : duration(standby.lag_s)}
                  note={standby.equal_revision ? `equal at revision ${number(standby.equal_revision)}` : "never equal"}
                />
              )}
            </div>
            <Card title="Members">
              <Table rows={members} columns={isRoot ? ROOT_COLUMNS : COLUMNS} />
            </Card>
            {isRoot && <Charts />}
            <div class="grid sidebar">
              <Card title="Recent elections" note="the latest that this member saw">
                <Table
                  rows={elections.toReversed()}
                  empty="No leader yet."
                  columns={[
                    ["Time", (row) => (row.before_start ? "before " : "") + dateTime(row.time)],
                    ["Leader", (row) => name(row.leader)],
                    ["Term", (row) => row.term, "number"],
                  ]}
                />
              </Card>
              {slow && <SlowRequests slow={slow} />}
            </div>
          </>
        );
      }}
    </Loaded>
  );
}
