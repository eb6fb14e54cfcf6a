// Plots the probability of the failure against the time from which the run is reseeded.

/** @import { Run } from "./run.js" */
import { byId, link } from "./panes.js";
import { clock, decisiveEvent, exact, leading, where } from "./run.js";

const PLOT = { left: 38, width: 294, bottom: 120, height: 112 };

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: (Node | string)[]) => Element} */
const shape = (tag, attributes, ...children) => {
  const element = document.createElementNS(byId("curve").namespaceURI, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, `${value}`);
  element.append(...children);
  return element;
};

/** @param {Run} run */
export function showCurve(run) {
  const [{ curve }, event] = [run, decisiveEvent(run)];
  byId("decided").hidden = !curve;
  byId("decision").hidden = event === null;
  if (!curve) return;
  const { points, runs } = curve;
  const end = points[points.length - 1].at_ns;
  const x = (/** @type {number} */ share) => PLOT.left + share * PLOT.width;
  const y = (/** @type {number} */ share) => PLOT.bottom - share * PLOT.height;
  const axes = Object.entries({ start: 0, middle: 0.5, end: 1 }).flatMap(([anchor, share]) => [
    shape("line", { x1: x(0), x2: x(1), y1: y(share), y2: y(share) }),
    shape("text", { x: x(0) - 6, y: y(share) + 3, "text-anchor": "end" }, `${share * 100} %`),
    shape("text", { x: x(share), y: y(0) + 15, "text-anchor": anchor }, clock(run, Math.round((share * end) / 1e6) * 1000)),
  ]);
  const dots = points.map(({ at_ns, failed }) => {
    const before = leading(run.at, (us) => us * 1000 < at_ns) - 1;
    const title = shape("title", {}, `${failed} of ${runs} fail after ${exact(run, at_ns / 1000)}`);
    return shape("circle", { cx: x(at_ns / end), cy: y(failed / runs), r: 3, "data-event": before }, title);
  });
  const line = shape("polyline", { points: points.map((it) => [x(it.at_ns / end), y(it.failed / runs)]).join(" ") });
  byId("curve").replaceChildren(...axes, line, ...dots);
  byId("conclusion").textContent = curve.conclusion;
  byId("method").textContent = `Failures in ${runs} runs that branch off at that time with other randomness.`;
  byId("decisive").replaceChildren(event === null ? "" : link(run, event, `${where(run, event)} ${run.text[event]}`));
}
