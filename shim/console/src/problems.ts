// Finds what stops the cluster or soon will, for the banner. It covers the reasons for which `/health` fails.

import { visible } from "./bytes";
import type { Cluster, Member, Memory, Standby } from "./cluster";

export interface Problem {
  /** Whether requests fail, or a member is lost. Otherwise it is a warning. */
  isSevere: boolean;
  what: string;
  advice: string;
}

/** The share of the memory limit at which a member logs a warning. The quota gets the same one. */
export const WARNING_SHARE = 0.8;

const FREE_MEMORY = "Delete keys and compact, or give the member more memory.";
const FREE_SPACE = "Delete keys and compact, or raise --quota-backend-bytes.";
const ALARMS: Record<string, string> = {
  NOSPACE: `Puts are rejected. ${FREE_SPACE} Then run etcdctl alarm disarm.`,
  NOMEMORY: `Puts are rejected. ${FREE_MEMORY}`,
  CORRUPT: "The members' data differs, and writes are rejected. Replace the member, then run etcdctl alarm disarm.",
};

/** Returns the share of the limit that the NOMEMORY alarm counts, or 0 without a limit. */
export const memoryShare = (memory: Memory | null) =>
  memory?.limit_bytes ? (memory.used_bytes + memory.reserved_bytes) / memory.limit_bytes : 0;
export const percent = (share: number) => `${Math.floor(share * 100)}%`;
export const nameOf = (members: Member[], id: string) =>
  visible(members.find((member) => member.id === id)?.name || id);

const severe = (what: string, advice: string): Problem => ({ isSevere: true, what, advice });
const warning = (what: string, advice: string): Problem => ({ isSevere: false, what, advice });

function ofMember(member: Member, { members, alarms }: Cluster) {
  const [name, peer, share] = [nameOf(members, member.id), member.rejected_peer, memoryShare(member.memory)];
  const hasAlarm = alarms.some((alarm) => alarm.member === member.id && alarm.name === "NOMEMORY");
  return [
    peer &&
      severe(
        (peer.split_brain ? "Split brain: " : "") +
          `${name} rejects ${nameOf(members, peer.id)}: ${visible(peer.reason)}.`,
        peer.split_brain ? "Stop the members on the wrong side, and keep their directories." : "See its log.",
      ),
    member.role === "unreachable" &&
      (member.name
        ? severe(`${name} is unreachable.`, "It is down, or its peer port does not answer this member.")
        : severe(`Member ${name} was added, but has not started.`, "Start it, or remove it.")),
    member.leaderless &&
      members.some((other) => other.role === "leader") &&
      severe(`${name} has no contact with the leader.`, "Its clients cannot write."),
    member.disk_full && severe(`The disk of ${name} is full.`, "Free some space; writes then resume."),
    member.damaged_values > 0 &&
      severe(
        `${name} has ${member.damaged_values > 1 ? `${member.damaged_values} damaged values` : "a damaged value"}.`,
        members.length > 1
          ? "Reads that need one fail until a peer has repaired it. Check the disk."
          : "Reads and backups that need one fail. Overwrite or delete the keys that the log names, and compact.",
      ),
    share >= WARNING_SHARE &&
      !hasAlarm &&
      warning(`${name} is at ${percent(share)} of its memory limit.`, `Puts are rejected at 90%. ${FREE_MEMORY}`),
    member.local &&
      member.learner &&
      warning("This member is a learner.", "To write, or to see live changes, open a voting member."),
  ];
}

function ofStandby({ source, error, different_revision, stop_reason }: Standby) {
  return [
    stop_reason
      ? severe(`The standby has stopped: ${visible(stop_reason)}.`, "Empty its data directories to seed it again.")
      : !!error && severe("The standby cannot follow or check its source.", visible(error)),
    different_revision !== null &&
      severe(`The standby differs from its source at revision ${different_revision}.`, "Do not take over."),
    warning(`This is a standby of cluster ${source}.`, "It refuses writes until detcd takeover promotes it."),
  ];
}

/** Returns the problems, the severe ones first. */
export function problems(cluster: Cluster): Problem[] {
  const { members, alarms, store } = cluster;
  const voters = members.filter((member) => !member.learner);
  const reachable = voters.filter((member) => member.role !== "unreachable").length;
  const quotaShare = store && store.quota_bytes > 0 ? store.bytes / store.quota_bytes : 0;
  const found = [
    2 * reachable <= voters.length
      ? severe(`No quorum: ${reachable} of ${voters.length} voting members reachable.`, "Writes and sign-ins fail.")
      : !members.some((member) => member.role === "leader") &&
        severe("No leader is reachable.", "Writes and sign-ins wait for an election."),
    ...alarms.map(({ name, member }) =>
      name === "CORRUPT" && /^0+$/.test(member)
        ? severe(
            "Alarm CORRUPT.",
            "No quorum has the same data, and writes are rejected. Run detcd verify on each member.",
          )
        : severe(`Alarm ${name} on ${nameOf(members, member)}.`, ALARMS[name] ?? ""),
    ),
    ...(cluster.standby ? ofStandby(cluster.standby) : []),
    ...members.flatMap((member) => ofMember(member, cluster)),
    quotaShare >= WARNING_SHARE &&
      !alarms.some((alarm) => alarm.name === "NOSPACE") &&
      warning(`The store is at ${percent(quotaShare)} of its quota.`, FREE_SPACE),
  ];
  return found.filter((problem) => !!problem).toSorted((a, b) => Number(b.isSevere) - Number(a.isSevere));
}
