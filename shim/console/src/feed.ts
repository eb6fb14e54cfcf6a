// The changes under a prefix, across any number of watches. Each continues where the last one ended, and revisions
// that cannot be fetched become a row of their own.

import { type KeyRange, type WatchResponse, watch } from "./api";
import type { Bytes } from "./bytes";

export const ROWS_MAX = 100;
/** Beyond this rate the watch stops, so that an open page is no load of its own. */
const BYTES_PER_S_MAX = 4e6;

/** A change of a key, or a gap. */
export interface Row {
  /** When it arrived. */
  time: number;
  revision: number;
  kind: "put" | "delete" | "gap";
  /** The key, or what is missing and why. */
  text: Bytes;
}

export class TooManyChanges extends Error {}

export const rowId = (row: Row) => `${row.revision} ${row.kind} ${row.text}`;
const now = () => Math.floor(Date.now() / 1e3);

export class Feed {
  /** The newest revision that no longer fits into the list, or 0. */
  dropped = 0;
  private rows: Row[] = [];
  private arrived: Row[] = [];
  /** For each range, the revision up to which all changes have arrived, or are covered by a gap. */
  private seen = new Map<string, number>();
  /** The revision at which the last watch was created. */
  private present = 0;

  /** Returns the newest rows first, and the same array while nothing arrives. */
  list(): Row[] {
    if (!this.arrived.length) return this.rows;
    // Ranges catch up independently, and one that replaces others may repeat their changes.
    const unique = new Map([...this.arrived.splice(0).reverse(), ...this.rows].map((row) => [rowId(row), row]));
    const sorted = Array.from(unique.values()).sort((a, b) => b.revision - a.revision);
    this.dropped = Math.max(this.dropped, sorted[ROWS_MAX]?.revision ?? 0);
    return (this.rows = sorted.slice(0, ROWS_MAX));
  }

  /** Watches until it fails. Returns only after a gap, from where the next call goes on. */
  async follow(ranges: KeyRange[], signal: AbortSignal, onWatching: () => void) {
    const names = ranges.map((range) => `${range.key} ${range.range_end}`);
    // Other permissions give other ranges.
    const oldest = this.oldest();
    if (this.seen.size) this.seen = new Map(names.map((name) => [name, this.seen.get(name) ?? oldest]));
    const requests = ranges.map((range, at) => ({
      ...range,
      watch_id: at + 1,
      start_revision: (this.seen.get(names[at]) ?? -1) + 1,
      progress_notify: true,
    }));
    const rate = { second: 0, bytes: 0 };
    for await (const [response, bytes] of watch(requests, signal)) {
      const name = names[Number(response.watch_id) - 1];
      if (response.compact_revision) return this.skip(Number(response.compact_revision) - 1, "they are compacted");
      if (response.created) {
        this.present = Number(response.header.revision);
        if (!this.seen.has(name)) this.seen.set(name, this.present);
        if (this.present < this.seen.get(name)!) return this.startOver(this.present);
        if (name === names.at(-1)) onWatching();
        continue;
      }
      this.add(name, response);
      rate.bytes = bytes + (rate.second === now() ? rate.bytes : 0);
      rate.second = now();
      if (rate.bytes <= BYTES_PER_S_MAX) continue;
      if (this.seen.get(name)! <= this.present) return this.skipBacklog("there were too many to fetch");
      throw new TooManyChanges("Too many changes; choose a longer prefix.");
    }
    throw new Error("The watch has ended.");
  }

  /** Gives up what is left of the revisions before the last watch. */
  skipBacklog(why: string) {
    this.skip(this.present, why);
  }

  private oldest = () => Math.min(...this.seen.values());

  private add(name: string, { header, events = [] }: WatchResponse) {
    for (const { type, kv } of events.slice(-ROWS_MAX - 1)) {
      const kind = type ? "delete" : "put";
      this.arrived.push({ time: now(), revision: Number(kv.mod_revision), kind, text: atob(kv.key) });
    }
    this.seen.set(name, Number(events.at(-1)?.kv.mod_revision ?? header.revision));
  }

  /** Gives up the revisions up to `last`. */
  private skip(last: number, why: string) {
    const first = this.oldest() + 1;
    const text = `Changes of revisions ${first} to ${last} may be missing: ${why}.`;
    if (first <= last) this.arrived.push({ time: now(), revision: last, kind: "gap", text });
    this.seen.forEach((revision, name) => this.seen.set(name, Math.max(revision, last)));
  }

  /** A restored cluster uses revisions again, and would be silent until it reaches the old one. */
  private startOver(revision: number) {
    const text = `The store went back to revision ${revision}, so the list starts over.`;
    this.rows = [];
    this.dropped = 0;
    this.arrived = [{ time: now(), revision, kind: "gap", text }];
    this.seen.forEach((_, name) => this.seen.set(name, revision));
  }
}
