// The data format that `report/data.rs` embeds. Events are identified by their index, members by their lane number.

/**
 * @typedef {{from: number, to: number | null, label: string, kind: string, cut?: [number, number][]}} Span
 * @typedef {{name: string, changes: [number, string][]}} Member  With its cells after each event that changed them.
 * @typedef {Record<"start_ms" | "duration_ms" | "write_outage_ms" | "read_outage_ms", number>} Times
 * @typedef {Times & {label: string, had_no_effect?: boolean}} FaultImpact
 * @typedef {[number, string, string, string]} Row  Its event, members, text and part.
 * @typedef {{runs: number, points: {at_ns: number, failed: number}[], event: number | null, conclusion: string}} Curve
 * @typedef {object} Run
 * @property {string} title
 * @property {string} said
 * @property {string | null} warning
 * @property {{command: string, output: string, notes: string[]} | null} program  If a user's program was tested.
 * @property {string} scenario
 * @property {string | null} knobs
 * @property {{faults: FaultImpact[]}} impact
 * @property {[string, string][]} figures  The label and the text of each, as the terminal has them.
 * @property {number} zero  The end of the warm-up, from which all times are shown; in microseconds.
 * @property {{checker: string, kind: string, detail: string, at_ns: number} | null} ending
 * @property {string} overview  As HTML.
 * @property {[number, number] | null} focus  What exceeds a bound, or else the largest incident; in nanoseconds.
 * @property {boolean} isPart  Whether only an interval was requested.
 * @property {string | null} command  What writes another report of this run.
 * @property {string} invariant
 * @property {[string, string, string, number | null][]} facts  Heading, text, origin and event of each.
 * @property {string | null} headline  The message of the violation, with short IDs.
 * @property {{heading: string, settings: string[], rows: Row[]} | null} causes  All that a shrunk run consists of.
 * @property {Row[]} story
 * @property {Curve | null} curve  As `bisect --json` prints it.
 * @property {number[]} way  The data path.
 * @property {number[]} outline
 * @property {number[]} number  In the whole run. This and the next five have something for each event that is kept.
 * @property {number[]} at  In microseconds.
 * @property {(number | null)[]} lane
 * @property {string[]} kind
 * @property {(number | null)[]} cause
 * @property {string[]} text
 * @property {string[]} columns
 * @property {Member[]} members
 * @property {Span[]} faults
 * @property {Span[]} operations
 * @property {[number, number][]} lost  The events that sent a message which was lost, and its recipient.
 * @property {[number, [string, string | null]][]} writes
 */

/**
 * Returns the length of the prefix of a sorted list for which `isSo` holds.
 * @type {<T>(all: T[], isSo: (one: T) => boolean) => number}
 */
export const leading = (all, isSo) => {
  let [low, high] = [0, all.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (isSo(all[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
};

/** @type {(member: Member, event: number) => string[]} */
export const cellsAfter = ({ changes }, event) =>
  changes[leading(changes, ([at]) => at <= event) - 1]?.[1].split(" ") ?? [];

/** Formats microseconds of the run without trailing zeros. @type {(run: Run, us: number) => string} */
export const clock = (run, us) => `${+((us - run.zero) / 1e6).toFixed(6)}s`;

/** Formats them with all digits. @type {(run: Run, us: number) => string} */
export const exact = (run, us) => `${((Math.floor(us) - run.zero) / 1e6).toFixed(6)}s`;

/** @type {(run: Run, event: number) => string} */
export const when = (run, event) => exact(run, run.at[event]);

/** @type {(run: Run, event: number) => string} */
export const where = (run, event) => run.members[run.lane[event] ?? -1]?.name ?? "--";

/** @type {(run: Run) => number | null} */
export const decisiveEvent = ({ curve, number }) => (curve?.event ? number.indexOf(curve.event) : null);

/** Returns the intervals before the last event whose events are omitted. @type {(run: Run) => number[][]} */
export const gaps = ({ number, at }) => {
  const all = [];
  for (let event = 0; event < number.length; event++) {
    if (number[event] !== (number[event - 1] ?? 0) + 1) all.push([at[event - 1] ?? 0, at[event]]);
  }
  return all;
};
