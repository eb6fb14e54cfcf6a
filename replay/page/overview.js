// Links the overview, which `detcd-sim` has drawn, with the timeline.

/** @import { Run } from "./run.js" */
import { byId } from "./panes.js";
import { clock, gaps } from "./run.js";

/** A click selects this share of the run. */
const CLICK_SHARE = 0.01;

const shade = () => /** @type {HTMLElement} */ (document.querySelector(".shade"));

/** Returns the length of the overview's time axis, in microseconds. */
const axisLength = () => Number(shade().dataset.end) / 1000;

/**
 * Shows the overview. `choose` gets each interval that the user selects, in microseconds.
 * @param {Run} run @param {(from: number, to: number) => void} choose
 */
export function showOverview(run, choose) {
  // All text in it is escaped.
  byId("overview").innerHTML = run.overview;
  shade().appendChild(document.createElement("span")).id = "selection";
  for (const incident of byId("overview").querySelectorAll("li")) {
    incident.tabIndex = 0;
    incident.onclick = () => choose(Number(incident.dataset.from) / 1000, Number(incident.dataset.to) / 1000);
    incident.onkeydown = ({ key }) => void (key === "Enter" && incident.click());
  }
  const chart = /** @type {HTMLElement} */ (shade().parentElement);
  const time = (/** @type {PointerEvent} */ { clientX }) => {
    const { left, width } = shade().getBoundingClientRect();
    return Math.min(Math.max((clientX - left) / width, 0), 1) * axisLength();
  };
  let start = 0;
  chart.onpointerdown = (pointer) => {
    start = time(pointer);
    chart.setPointerCapture(pointer.pointerId);
  };
  chart.onpointermove = (pointer) => {
    if (chart.hasPointerCapture(pointer.pointerId)) frame(Math.min(start, time(pointer)), Math.max(start, time(pointer)));
  };
  chart.onpointerup = (pointer) => {
    if (!chart.hasPointerCapture(pointer.pointerId)) return;
    const margin = start === time(pointer) ? (CLICK_SHARE * axisLength()) / 2 : 0;
    choose(Math.min(start, time(pointer)) - margin, Math.max(start, time(pointer)) + margin);
  };
}

/** @param {number} from @param {number} to */
function frame(from, to) {
  const percent = (/** @type {number} */ us) => `${(100 * Math.max(us, 0)) / axisLength()}%`;
  Object.assign(byId("selection").style, { left: percent(from), right: percent(axisLength() - to) });
}

/**
 * Frames an interval in the overview, and gives the command for it if the page lacks some of its events.
 * @param {Run} run @param {number} from @param {number} to
 */
export function markInterval(run, from, to) {
  frame(from, to);
  const last = run.at[run.at.length - 1];
  const isCutOff = run.isPart && to > last + (to - from) / 10;
  byId("omitted").hidden = !isCutOff && !gaps(run).some(([start, end]) => start < to && from < end);
  const since = clock(run, Math.max(Math.floor(from / 1000), 0) * 1000);
  const interval = `--since ${since} --until ${clock(run, Math.ceil(to / 1000) * 1000)}`;
  byId("interval").textContent = run.command && `${run.command} ${interval} --html interval.html`;
}
