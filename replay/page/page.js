// The report's entry point: tracks the displayed run, the event filter and the selected event.

/** @import { Run } from "./run.js" */
import { showCurve } from "./curve.js";
import { Lanes } from "./lanes.js";
import { markInterval, showOverview } from "./overview.js";
import { byId, make, showImpact, showList, showMoment, showVerdict } from "./panes.js";
import { decisiveEvent, gaps, leading } from "./run.js";

/** The lanes open on the steps of the story that are this close to the selected event, in microseconds. */
const NEAR = { before: 100_000, after: 500_000 };

const search = /** @type {HTMLInputElement} */ (byId("search"));
const [filter, member] = /** @type {HTMLSelectElement[]} */ ([byId("filter"), byId("member")]);

/** @type {(run: Run) => number[]} */
const wanted = (run) => {
  const sought = search.value.trim().toLowerCase();
  filter.disabled = sought !== "";
  const all = sought || filter.value === "all" ? [...run.at.keys()] : filter.value === "way" ? run.way : run.outline;
  const isTheirs = (/** @type {number} */ event) => member.value === "" || run.lane[event] === +member.value;
  return all.filter((event) => isTheirs(event) && run.text[event].toLowerCase().includes(sought));
};

/** @param {Run} run */
function showRun(run) {
  const last = run.at.length - 1;
  let selected = last;
  let listed = run.outline;
  const select = (event = selected) => {
    selected = Math.min(Math.max(event, 0), last);
    lanes.select(selected);
    showMoment(run, selected);
    showList(run, listed, selected, true);
  };
  const list = () => {
    listed = wanted(run);
    byId("count").textContent = `${listed.length} of ${last + 1}`;
    showList(run, listed, selected, true);
  };
  const canvas = /** @type {HTMLCanvasElement} */ (byId("lanes"));
  const lanes = new Lanes(canvas, run, select, (from, to) => markInterval(run, from, to));
  /** Shows an interval, with a fault that precedes it closely. @type {(from: number, to: number) => void} */
  const choose = (from, to) => {
    const margin = Math.max((to - from) * 0.1, 1000);
    const isNear = (/** @type {number} */ event) => Math.abs(run.at[event] - from) < 5 * margin;
    const fault = run.outline.find((event) => run.text[event].startsWith("FAULT") && isNear(event));
    select(fault ?? leading(run.at, (at) => at < from));
    const start = Math.min(from, run.at[selected]) - margin;
    lanes.show(start, to + margin - start);
    markInterval(run, from, to);
  };
  const hasViolation = run.ending !== null && run.ending.checker !== "expect";
  const showWorst = () => {
    if (!run.focus) return select();
    const [from, to] = run.focus.map((ns) => ns / 1000);
    // Of a long incident, the page has only the beginning and the end.
    const [omittedFrom] = gaps(run).find(([start]) => start > from) ?? [to];
    choose(from, Math.min(to, omittedFrom));
  };
  byId("in").onclick = () => lanes.zoom(0.5);
  byId("out").onclick = () => lanes.zoom(2);
  byId("whole").onclick = () => lanes.show(0, Infinity);
  const steps = run.story.filter((row) => row[3] !== "Context").map(([event]) => event);
  const focus = (/** @type {number} */ event) => {
    const [earliest, latest] = [run.at[event] - NEAR.before, run.at[event] + NEAR.after];
    const times = [event, ...steps].map((it) => run.at[it]).filter((at) => earliest < at && at < latest);
    const [from, to] = [Math.min(...times), Math.max(...times)];
    const margin = Math.max((to - from) * 0.15, 1000);
    lanes.show(from - margin, to - from + 2 * margin);
    select(event);
  };
  byId("violation").onclick = () => (hasViolation ? focus(last) : showWorst());
  byId("decision").onclick = () => focus(decisiveEvent(run) ?? last);
  byId("events").onscroll = () => showList(run, listed, selected, false);
  search.oninput = filter.onchange = member.onchange = list;
  window.onresize = matchMedia("(prefers-color-scheme: dark)").onchange = () => select();
  document.onclick = ({ target }) => {
    const event = target instanceof Element && target.closest("[data-event]")?.getAttribute("data-event");
    if (event) select(+event);
  };
  document.onkeydown = (press) => {
    const next = listed.find((event) => event > selected);
    /** @type {Record<string, () => void>} */
    const keys = {
      ArrowDown: () => select(next),
      ArrowUp: () => select(listed.findLast((event) => event < selected)),
      ...(press.target === search
        ? { Enter: () => select(next ?? listed[0]) }
        : { ArrowLeft: () => select(selected - 1), ArrowRight: () => select(selected + 1), "/": () => search.focus() }),
    };
    if (!keys[press.key] || press.altKey || press.metaKey || press.target instanceof HTMLSelectElement) return;
    press.preventDefault();
    keys[press.key]();
  };
  const members = run.members.map((it, lane) => new Option(it.name, `${lane}`));
  member.replaceChildren(new Option("All members", ""), ...members);
  showVerdict(run);
  showCurve(run);
  showOverview(run, choose);
  showImpact(run, (startMs, durationMs) => choose(startMs * 1000, (startMs + durationMs) * 1000));
  list();
  lanes.span = Infinity;
  if (run.program) select(run.story[0]?.[0]);
  else if (hasViolation) focus(decisiveEvent(run) ?? steps.at(-1) ?? last);
  else if (run.isPart) select();
  else showWorst();
}

const legend = {
  way: "data path",
  message: "message (zoom in)",
  cut: "× message lost",
  unsynced: "log not fsynced",
  disk: "disk I/O",
  answered: "succeeded",
  failed: "failed",
  unknown: "indeterminate",
};
for (const [colour, means] of Object.entries(legend)) {
  byId("legend").appendChild(make("i", "")).style.background = `var(--${colour})`;
  byId("legend").append(means);
}
// A run is read only when it is shown.
const tabs = [...document.querySelectorAll("script[title]")].map((data) => {
  const tab = byId("runs").appendChild(make("button", "", data.getAttribute("title") ?? ""));
  tab.onclick = () => {
    for (const other of byId("runs").children) other.setAttribute("aria-pressed", `${other === tab}`);
    showRun(JSON.parse(data.textContent ?? ""));
  };
  return tab;
});
tabs[0].click();
