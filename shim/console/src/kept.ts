// What outlives the page that shows it: drafts, and the lists of live changes. Each user has its own. They stay in
// memory, because values may be secret and browsers write their storage to disk.

import type { Draft } from "./editor";
import type { Feed } from "./feed";

const nothing = () => ({
  /** By the link that opens each. */
  drafts: new Map<string, Draft>(),
  /** By prefix. */
  feeds: new Map<string, Feed>(),
});

/** `null` is everybody, while auth is disabled. */
let user: string | null = null;
export let kept = nothing();
const byUser = new Map<string | null, typeof kept>([[user, kept]]);

/** Makes `kept` that of another user. If auth was enabled or disabled, the drafts come along. */
export function keepFor(next: string | null) {
  if (next === user) return;
  const own = byUser.get(next) ?? nothing();
  if (user === null || next === null) {
    kept.drafts.forEach((draft, link) => own.drafts.set(link, draft));
    kept.drafts.clear();
  }
  byUser.set(next, own);
  user = next;
  kept = own;
}

export const hasDrafts = () => Array.from(byUser.values()).some(({ drafts }) => drafts.size > 0);

export function forgetAll() {
  kept = nothing();
  byUser.clear();
  byUser.set(user, kept);
}
