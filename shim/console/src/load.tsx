// The Load page: what fills the cluster, and who uses it.

import { type Client, call, usePoll } from "./api";
import { parseKey, showKey, visible } from "./bytes";
import { type Member, memberName } from "./cluster";
import { href } from "./links";
import { Badge, Bar, Card, Loaded, Table, Who, dateTime, duration, number, signed, size, userName } from "./ui";

interface Prefix {
  prefix: string;
  depth: number;
}
interface Traffic {
  name: string;
  requests_per_s: number;
  received_bytes_per_s: number;
  sent_bytes_per_s: number;
}

export interface Report {
  member: string;
  window_s: number;
  space: { scanning: boolean; time: number; prefixes: (Prefix & { bytes: number; versions: number })[] };
  writes: (Prefix & { writes_per_s: number; bytes_per_s: number; new_keys_per_s: number })[];
  users: Traffic[];
  addresses: Traffic[];
  reads: { client: Client; request: string; bytes: number; count: number }[];
  watchers: { client: Client; ranges: string[]; behind_revisions: number; behind_s: number }[];
  slowed: { name: string; requests: number; refused: number; waited_s: number }[];
}

function prefixLink(row: Prefix) {
  const prefix = parseKey(row.prefix);
  return (
    <a class="mono" style={{ marginLeft: `${row.depth}em` }} href={href("keys", { prefix })}>
      {showKey(prefix) || "(all keys)"}
    </a>
  );
}

function TrafficTable({ title, rows }: { title: string; rows: Traffic[] }) {
  const sent = rows.reduce((sum, row) => sum + row.sent_bytes_per_s, 0);
  return (
    <Table
      rows={rows}
      empty="No requests."
      columns={[
        [title, (row) => <b>{userName(row.name)}</b>],
        ["Requests/s", (row) => number(row.requests_per_s), "number"],
        ["In/s", (row) => size(row.received_bytes_per_s), "number"],
        ["Out/s", (row) => <Bar share={row.sent_bytes_per_s / sent}>{size(row.sent_bytes_per_s)}</Bar>, "number"],
      ]}
    />
  );
}

export function LoadPage({ members }: { members: Member[] }) {
  const report = usePoll(() => call<Report>("load"), 2000);
  return (
    <Loaded from={report}>
      {({ member, window_s, space, writes, users, addresses, reads, watchers, slowed }) => {
        const recently = `last ${Math.round(window_s)} s`;
        const here = `on ${visible(member)}, ${recently}`;
        return (
          <>
            <div class="grid">
              <Card title="Space by prefix" note={space.time > 0 && `including history, at ${dateTime(space.time)}`}>
                <Table
                  rows={space.prefixes}
                  empty={space.scanning ? "Scanning the store…" : "The store is empty."}
                  columns={[
                    ["Prefix", prefixLink],
                    ["Versions", (row) => number(row.versions), "number"],
                    [
                      "Size",
                      (row) => <Bar share={row.bytes / space.prefixes[0].bytes}>{size(row.bytes)}</Bar>,
                      "number",
                    ],
                  ]}
                />
              </Card>
              <Card title="Writes by prefix" note={`whole cluster, ${recently}`}>
                <Table
                  rows={writes}
                  empty="No writes."
                  columns={[
                    ["Prefix", prefixLink],
                    ["Writes/s", (row) => number(row.writes_per_s), "number"],
                    ["New keys/s", (row) => signed(row.new_keys_per_s), "number"],
                    [
                      "Bytes/s",
                      (row) => <Bar share={row.bytes_per_s / writes[0].bytes_per_s}>{size(row.bytes_per_s)}</Bar>,
                      "number",
                    ],
                  ]}
                />
              </Card>
              <Card title="Users" note={here}>
                <TrafficTable title="User" rows={users} />
              </Card>
              <Card title="Addresses" note={here}>
                <TrafficTable title="Address" rows={addresses} />
              </Card>
            </div>
            <Card title="Largest reads" note={here}>
              <Table
                rows={reads}
                empty="No large reads."
                columns={[
                  ["Client", (row) => <Who client={row.client} />],
                  ["Request", (row) => <span class="mono">{row.request}</span>],
                  ["Times", (row) => number(Math.round(row.count)), "number"],
                  ["Response", (row) => <Bar share={row.bytes / reads[0].bytes}>{size(row.bytes)}</Bar>, "number"],
                ]}
              />
            </Card>
            <Card title="Lagging watchers" note={`on ${visible(member)}`}>
              <Table
                rows={watchers}
                empty="All watchers keep up."
                columns={[
                  ["Client", (row) => <Who client={row.client} />],
                  ["First ranges", (row) => row.ranges.map((range) => <div class="mono">{range}</div>)],
                  ["Revisions behind", (row) => number(row.behind_revisions), "number"],
                  ["Time behind", (row) => <Badge tone="bad">{duration(row.behind_s)}</Badge>, "number"],
                ]}
              />
            </Card>
            <Card title="Slowed clients" note={`on ${visible(member)}`}>
              <Table
                rows={slowed}
                empty="No client has to wait for its turn."
                columns={[
                  ["User or address", (row) => <b>{userName(row.name)}</b>],
                  ["Requests delayed", (row) => number(row.requests), "number"],
                  ["Refused", (row) => number(row.refused), "number"],
                  ["Mean wait", (row) => duration(row.requests ? row.waited_s / row.requests : null), "number"],
                ]}
              />
            </Card>
            {members.length > 1 && (
              <Card title="Load by member" note="open a member to see its clients">
                <Table
                  rows={members}
                  columns={[
                    ["Member", memberName],
                    ["Requests/s", (row) => number(row.usage?.requests_per_s), "number"],
                    ["Out/s", (row) => size(row.usage?.sent_bytes_per_s), "number"],
                    ["Lagging watchers", (row) => number(row.usage?.lagging_watchers), "number"],
                  ]}
                />
              </Card>
            )}
            <p class="muted">
              Each ranking has only its top rows. In a large or busy cluster, these figures are estimated from samples.
            </p>
          </>
        );
      }}
    </Loaded>
  );
}
