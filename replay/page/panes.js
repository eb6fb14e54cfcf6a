// Renders the report's text panes. Clicking an element that has `data-event` selects that event.

/** @import { Run } from "./run.js" */
import { cellsAfter, clock, decisiveEvent, exact, leading, when, where } from "./run.js";

const [ROW, KEYS_MAX] = [20, 100];

/** @type {(id: string) => HTMLElement} */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(tag: string, className: string, ...children: (Node | string)[]) => HTMLElement} */
export const make = (tag, className, ...children) => {
  const element = Object.assign(document.createElement(tag), { className });
  element.append(...children);
  return element;
};

/** @type {(event: number, element: HTMLElement) => HTMLElement} */
const leadingTo = (event, element) => {
  element.dataset.event = `${event}`;
  return element;
};

/** @type {(run: Run, event: number, text: string, word?: string) => HTMLElement} */
export const link = (run, event, text, word = "") =>
  leadingTo(event, make("button", "link", make("span", "faint", `${word}${when(run, event)} `), text.slice(0, 320)));

/** @param {Run["facts"][number]} side */
function fact([heading, text, origin, event]) {
  const from = `From ${origin}`;
  const source = event === null ? make("p", "faint", from) : leadingTo(event, make("button", "link faint", from));
  return make("section", "", make("p", "", make("b", "", `${heading}: `), text), source);
}

/** @param {Run} run */
export function showVerdict(run) {
  const { ending, program } = run;
  const verdict = ending ? `${ending.checker} violated at ${exact(run, ending.at_ns / 1000)}` : run.said;
  document.title = (program && run.headline) ?? verdict;
  const isExcess = ending?.checker === "expect";
  // The facts have the violation's message.
  const hasFacts = run.facts.length > 0 && !program;
  const headline = isExcess && !program ? `Bound exceeded: ${run.headline}` : run.headline;
  byId("verdict").textContent = hasFacts ? verdict : (headline ?? verdict);
  byId("invariant").textContent = hasFacts ? `Invariant: ${run.invariant}` : "";
  byId("facts").hidden = !run.facts.length;
  byId("facts").replaceChildren(...run.facts.map(fact));
  const total = run.number[run.number.length - 1];
  byId("title").textContent = `${run.title}, ${total} events${total > run.at.length ? ` (${run.at.length} kept)` : ""}`;
  byId("warning").hidden = !run.warning;
  byId("warning").textContent = `Warning: ${run.warning}`;
  byId("about").hidden = !run.scenario;
  byId("scenario").textContent = run.scenario;
  byId("violation").hidden = !ending;
  byId("sides").hidden = !run.story.length && !program;
  byId("program").hidden = !program;
  byId("state").toggleAttribute("open", !program || run.facts.length > 0);
  byId("command").textContent = `$ ${program?.command}`;
  byId("output").textContent = program?.output ?? "";
  byId("output").scrollTop = byId("output").scrollHeight;
  const about = run.causes ? "What the members did" : "What happened";
  byId("about-story").textContent = program ? "What the faults did to your program, the likeliest cause first" : about;
  byId("notes").replaceChildren(...(program?.notes ?? []).map((note) => make("p", "", note)));
  const isKey = (/** @type {number} */ event) =>
    event === decisiveEvent(run) || run.facts.some((fact) => fact[3] === event);
  const row = (/** @type {Run["story"][number]} */ [event, members, text, part]) => {
    // A line about a program has its own times.
    const cells = program && members === "--" ? ["", "", text] : [when(run, event), members.replaceAll(",", " "), text];
    const spans = cells.map((cell, column) => make("span", column ? "" : "faint", cell));
    return leadingTo(event, make("button", `link ${part}${isKey(event) ? " key" : ""}`, ...spans));
  };
  byId("story").replaceChildren(...run.story.map(row));
  byId("cause").hidden = !run.causes;
  byId("about-causes").textContent = run.causes?.heading ?? "";
  byId("settings").textContent = run.causes?.settings.join(", ") ?? "";
  byId("causes").replaceChildren(...(run.causes?.rows ?? []).map(row));
}

/** @param {Run} run @param {(startMs: number, durationMs: number) => void} choose  Gets the fault that is clicked. */
export function showImpact(run, choose) {
  const { impact, figures, knobs, ending, program } = run;
  /** @type {(tag: string, ...cells: (string | number)[]) => HTMLElement} */
  const row = (tag, ...cells) => make("tr", "", ...cells.map((cell) => make(tag, "", `${cell}`)));
  // The members see only a part of a program's latencies and errors.
  byId("impact").hidden = !!program && ending?.checker !== "expect";
  byId("operations").textContent = `Operations: ${figures[0][1]}`;
  byId("figures").replaceChildren(...figures.slice(1).map((cells) => row("td", ...cells)));
  byId("knobs").textContent = knobs;
  const faultRow = (/** @type {Run["impact"]["faults"][number]} */ it) => {
    const outages = it.had_no_effect ? ["no effect", ""] : [it.write_outage_ms, it.read_outage_ms];
    const cells = row("td", it.label, clock(run, it.start_ms * 1000), it.duration_ms, ...outages);
    return Object.assign(cells, { className: "choice", onclick: () => choose(it.start_ms, it.duration_ms) });
  };
  byId("by-fault").replaceChildren(
    row("th", "fault, worst first", "at", "duration, ms", "write outage, ms", "read outage, ms"),
    ...impact.faults.map(faultRow),
  );
}

/**
 * Renders the list of events. Only the visible rows are in the DOM.
 * @param {Run} run @param {number[]} listed @param {number} selected @param {boolean} follows
 */
export function showList(run, listed, selected, follows) {
  const [pane, rows] = [byId("events"), byId("rows")];
  Object.assign(rows.style, { height: `${listed.length * ROW}px`, paddingTop: "0" });
  const top = leading(listed, (event) => event < selected) * ROW;
  if (follows && (top < pane.scrollTop || top + ROW > pane.scrollTop + pane.clientHeight)) {
    pane.scrollTop = top - pane.clientHeight / 2;
  }
  const first = Math.floor(pane.scrollTop / ROW);
  const row = (/** @type {number} */ event) => {
    const classes = `row${event === selected ? " chosen" : ""}${run.way.includes(event) ? " way" : ""}`;
    const time = make("span", "faint", when(run, event).padStart(13));
    return leadingTo(event, make("div", classes, time, `  ${where(run, event)}  ${run.text[event].slice(0, 400)}`));
  };
  rows.style.paddingTop = `${first * ROW}px`;
  rows.replaceChildren(...listed.slice(first, first + pane.clientHeight / ROW + 2).map(row));
}

/** @param {Run} run @param {number} event */
export function showMoment(run, event) {
  /** @type {(word: string) => (other: number | null) => HTMLElement | string} */
  const kin = (word) => (other) =>
    other === null ? "" : link(run, other, `${where(run, other)} ${run.text[other]}`, word);
  const effects = [];
  for (let at = event; (at = run.cause.indexOf(event, at + 1)) >= 0; ) effects.push(at);
  const place = run.lane[event] === null ? "" : ` on ${where(run, event)}`;
  byId("event").replaceChildren(
    make("h2", "", `Event ${run.number[event]} at ${when(run, event)}${place}`),
    make("ul", "", ...run.text[event].split("; ").map((part) => make("li", "", part))),
    kin("cause ")(run.cause[event]),
    ...effects.slice(0, 8).map(kin("effect ")),
  );
  const rows = run.members.map((member) => {
    // A list of voters may wrap between names.
    const [was, is] = [event - 1, event].map((at) => cellsAfter(member, at).map((cell) => cell.replaceAll(",", " ")));
    const cells = is.map((cell, at) =>
      cell === was[at] ? make("td", "", cell) : make("td", "changed", was[at] ? `${was[at]}→${cell}` : cell),
    );
    return make("tr", "", make("th", "", member.name), ...cells);
  });
  byId("members").replaceChildren(make("tr", "", ...["", ...run.columns].map((it) => make("th", "", it))), ...rows);
  const on = run.faults.filter(({ from, to }) => from <= event && event < (to ?? Infinity));
  byId("faults").textContent = `Active faults: ${on.map((fault) => fault.label).join("; ") || "none"}`;
  showKeys(run, event);
}

/**
 * Lists the keys, most recently written first.
 * @param {Run} run @param {number} event
 */
function showKeys({ writes }, event) {
  const [seen, rows] = [new Set(), /** @type {HTMLElement[]} */ ([])];
  for (let place = leading(writes, ([at]) => at <= event) - 1; place >= 0 && rows.length < KEYS_MAX; place--) {
    const [at, [key, has]] = writes[place];
    if (!seen.has(key) && (has || at === event)) {
      const text = has ? `${key} = ${has}` : `${key} is deleted`;
      rows.push(leadingTo(at, make("button", at === event ? "link changed" : "link", text)));
    }
    seen.add(key);
  }
  byId("keys").replaceChildren(...rows, rows.length === KEYS_MAX ? "…" : rows.length ? "" : "none");
}
