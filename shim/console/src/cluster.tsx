// The Cluster page.

import { type Client, call, usePoll } from "./api";
import { visible } from "./bytes";
import { Charts } from "./charts";
import { Alert, Badge, Card, type Column, Loaded, Table, Who, dateTime, duration, number, size } from "./ui";

interface Member {
  id: string;
  name: string;
  client_urls: string[];
  local: boolean;
  role: keyof typeof TONES;
  version: string | null;
  lag: number | null;
  round_trip_s: number | null;
  disk_full: boolean;
  usage: {
    disk_bytes: number;
    fsync_s: number | null;
    requests_per_s: number;
    sent_bytes_per_s: number;
    lagging_watchers: number;
  } | null;
}

interface Cluster {
  term: number;
  revision: number;
  members: Member[];
  alarms: { member: string; name: string }[];
  elections: { time: number; term: number; leader: string }[];
  store: { keys: number; bytes: number; quota_bytes: number } | null;
  slow: { time: number; took_s: number; client: Client; request: string; error: string | null }[] | null;
}

const TONES = { leader: "good", follower: "", learner: "", unknown: "", unreachable: "bad" };

export const useCluster = () => usePoll(() => call<Cluster>("cluster", {}, 3000), 1000);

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

export function ClusterPage({ isRoot }: { isRoot: boolean }) {
  return (
    <Loaded from={useCluster()}>
      {({ term, revision, members, alarms, elections, store, slow }) => {
        const name = (id: string) => visible(members.find((member) => member.id === id)?.name || id);
        const leader = members.find((member) => member.role === "leader");
        const reachable = members.filter((member) => member.role !== "unreachable").length;
        const problems = [
          !leader && "No leader is reachable.",
          ...alarms.map((alarm) => `Alarm ${alarm.name} on ${name(alarm.member)}.`),
          ...members.map((member) => member.disk_full && `The disk of ${name(member.id)} is full.`),
        ];
        return (
          <>
            <Alert>{problems.filter(Boolean).join(" ")}</Alert>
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
            </div>
            <Card title="Members">
              <Table
                rows={members.toSorted((a, b) => a.name.localeCompare(b.name))}
                columns={isRoot ? ROOT_COLUMNS : COLUMNS}
              />
            </Card>
            {isRoot && <Charts />}
            <div class="grid sidebar">
              <Card title="Recent elections" note="as this member saw them">
                <Table
                  rows={elections.toReversed()}
                  empty="No leader yet."
                  columns={[
                    ["Time", (row) => dateTime(row.time)],
                    ["Leader", (row) => name(row.leader)],
                    ["Term", (row) => row.term, "number"],
                  ]}
                />
              </Card>
              {slow && (
                <Card title="Slow requests" note="this member">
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
                            <span class="mono">{visible(row.request)}</span>{" "}
                            {row.error && <Badge tone="bad">{row.error}</Badge>}
                          </>
                        ),
                      ],
                      ["Took", (row) => duration(row.took_s), "number"],
                    ]}
                  />
                </Card>
              )}
            </div>
          </>
        );
      }}
    </Loaded>
  );
}
