// Draws the timeline on a canvas, with lanes for the faults, each member and the clients.

/** @import { Run, Span } from "./run.js" */
import { clock, gaps, leading } from "./run.js";

const [LEFT, AXIS, BAR, LANE] = [76, 20, 16, 54];
/** Messages are not drawn if more events than this are visible, because they would blur together. */
const MESSAGES_MAX = 2500;
/** @type {Record<string, string>} */
const ROLES = { Leader: "leader", Follower: "follower", Down: "down", Halted: "down", Loading: "unknown" };

/**
 * Puts each span into the first row in which it overlaps no other, or else into the last row.
 * @type {(spans: Span[], rowsMax: number) => Span[][]}
 */
const packed = (spans, rowsMax) => {
  /** @type {Span[][]} */
  const rows = [];
  for (const span of spans) {
    const free = rows.findIndex((row) => (row[row.length - 1].to ?? Infinity) < span.from);
    (rows[free < 0 ? Math.min(rows.length, rowsMax - 1) : free] ??= []).push(span);
  }
  return rows;
};

export class Lanes {
  /**
   * @param {HTMLCanvasElement} canvas @param {Run} run @param {(event: number) => void} select
   * @param {(from: number, to: number) => void} onMove  Gets each interval that is shown.
   */
  constructor(canvas, run, select, onMove) {
    this.onMove = onMove;
    this.gaps = gaps(run);
    this.canvas = canvas;
    this.run = run;
    this.pen = /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d"));
    /** @type {Record<string, string>} */
    this.colours = {};
    this.selected = this.from = this.span = this.width = 0;
    const of = (/** @type {RegExp} */ kinds) => run.operations.filter((span) => kinds.test(span.kind));
    const faults = packed(run.faults, 5);
    const clients = [packed(of(/way/), 2), packed(of(/answered|failed|unknown/), 6), packed(of(/watcher/), 2)].flat();
    // A user's program comes above the members.
    const [top, ofMembers] = [AXIS + faults.length * BAR + 4, run.members.length * LANE];
    const ofClients = Math.max(clients.length, 1) * BAR + 4;
    this.top = run.program ? top + ofClients : top;
    this.clients = run.program ? top : top + ofMembers;
    this.rows = [
      ...faults.map((spans, row) => ({ spans, y: AXIS + row * BAR })),
      ...clients.map((spans, row) => ({ spans, y: this.clients + row * BAR })),
    ];
    this.height = top + ofMembers + ofClients;
    canvas.style.height = `${this.height}px`;
    /** @type {Map<number | null, number>} Where the ends of spans are. */
    this.ends = new Map();
    for (const { spans, y } of this.rows) spans.forEach((it) => this.ends.set(it.from, y + 7).set(it.to, y + 7));
    this.listen(select);
  }

  /** @param {(event: number) => void} select */
  listen(select) {
    let [downX, downFrom] = [0, 0];
    this.canvas.onpointerdown = ({ offsetX, pointerId }) => {
      [downX, downFrom] = [offsetX, this.from];
      this.canvas.setPointerCapture(pointerId);
    };
    this.canvas.onpointermove = ({ offsetX, offsetY, pointerId }) => {
      const moved = this.time(downX) - this.time(offsetX);
      if (this.canvas.hasPointerCapture(pointerId)) this.show(downFrom + moved, this.span);
      else this.canvas.title = this.run.text[this.nearest(offsetX, offsetY)].slice(0, 300);
    };
    this.canvas.onclick = ({ offsetX, offsetY }) => {
      if (Math.abs(offsetX - downX) < 4) select(this.nearest(offsetX, offsetY));
    };
    this.canvas.onwheel = (wheel) => {
      wheel.preventDefault();
      this.from += this.time(wheel.deltaX) - this.time(0);
      this.zoom(1.003 ** wheel.deltaY, this.time(wheel.offsetX));
    };
  }

  /** @param {number} x */
  time(x) {
    return this.from + ((x - LEFT) / (this.width - LEFT)) * this.span;
  }

  /** @param {number | null} event  None for the end of the run. */
  x(event) {
    return LEFT + ((this.run.at[event ?? this.run.at.length - 1] - this.from) / this.span) * (this.width - LEFT);
  }

  /** @param {number} event */
  y(event) {
    const lane = this.run.lane[event];
    if (lane !== null) return this.top + lane * LANE + (this.run.kind[event] === "disk" ? 35 : 16);
    return this.ends.get(event) ?? (this.run.kind[event] === "fault" ? AXIS : this.clients + 7);
  }

  inSight() {
    return [this.from, this.from + this.span].map((time) => leading(this.run.at, (at) => at < time));
  }

  /** @param {number} x @param {number} y */
  nearest(x, y) {
    const row = this.rows.find((row) => y >= row.y && y < row.y + BAR);
    const span = row?.spans.findLast((span) => this.x(span.from) - 2 <= x && x <= this.x(span.to) + 2);
    if (span) return span.from;
    const [first, end] = this.inSight();
    const distance = (/** @type {number} */ event) => Math.hypot(this.x(event) - x, 3 * (this.y(event) - y));
    let best = Math.max(first - 1, 0);
    for (let event = first; event < end; event++) if (distance(event) <= distance(best)) best = event;
    return best;
  }

  /** @param {number} from @param {number} span */
  show(from, span) {
    // The warm-up before a program's first call would dwarf a short test.
    const { at, program, operations } = this.run;
    const [first, last] = [at[(program && operations[0]?.from) ?? 0], at[at.length - 1]];
    this.span = Math.max(Math.min(span, (last - first) * 1.04), 20);
    this.from = Math.max(Math.min(from, last - this.span * 0.97), first - this.span * 0.01);
    this.draw();
    this.onMove(Math.max(this.from, first), this.from + this.span);
  }

  /** @param {number} factor */
  zoom(factor, around = this.run.at[this.selected]) {
    this.show(around - (around - this.from) * factor, this.span * factor);
  }

  /** @param {number} event */
  select(event) {
    const at = this.run.at[(this.selected = event)];
    this.show(at < this.from || at > this.from + this.span ? at - this.span / 2 : this.from, this.span);
  }

  /** @param {string} name */
  colour(name) {
    const colour = (this.colours[name] ??= getComputedStyle(this.canvas).getPropertyValue(`--${name}`));
    this.pen.fillStyle = this.pen.strokeStyle = colour;
  }

  /**
   * Draws a bar, with the first of the labels that fits into it.
   * @param {number[]} box  Left, right, top and height.
   * @param {string} colour @param {string[]} labels
   */
  bar([left, right, y, height], colour, ...labels) {
    if (right < LEFT || left > this.width) return;
    const x = Math.max(left, LEFT);
    const width = Math.max(Math.min(right, this.width) - x - 1, 2);
    this.colour(colour);
    this.pen.fillRect(x, y, width, height);
    const label = width > 12 && labels.find((label) => this.pen.measureText(label).width + 6 < width);
    if (label) this.text(label, x + 3, y + height / 2, colour === "way" ? "paper" : "ink");
  }

  /** @param {string} text @param {number} x @param {number} y */
  text(text, x, y, colour = "faint") {
    this.colour(colour);
    this.pen.fillText(text, x, y + 1);
  }

  /** @param {number[]} ends @param {number} dot  Its radius, at the second end. */
  line([x, y, toX, toY], dot = 0) {
    this.pen.beginPath();
    this.pen.moveTo(x, y);
    this.pen.lineTo(toX, toY);
    this.pen.stroke();
    this.pen.beginPath();
    this.pen.arc(toX, toY, dot, 0, 7);
    this.pen.fill();
  }

  draw() {
    const { canvas, pen, run } = this;
    [this.width, this.colours] = [canvas.clientWidth, {}];
    [canvas.width, canvas.height] = [this.width * devicePixelRatio, this.height * devicePixelRatio];
    pen.scale(devicePixelRatio, devicePixelRatio);
    [pen.font, pen.textBaseline] = ["11px system-ui, sans-serif", "middle"];
    this.drawAxis();
    run.members.forEach((_, lane) => this.drawMember(lane));
    for (const { spans, y } of this.rows) {
      spans.forEach(({ from, to, kind, label }, place) => {
        // Spans in the last row may overlap.
        const isCovered = (spans[place + 1]?.from ?? Infinity) < (to ?? Infinity);
        const labels = isCovered ? [] : [label, label.split(",")[0], label.split(/[ ,]/)[0]];
        this.bar([this.x(from), this.x(to), y, BAR - 2], kind, ...labels);
      });
    }
    for (const gap of this.gaps) {
      const [left, right] = gap.map((at) => LEFT + ((at - this.from) / this.span) * (this.width - LEFT));
      this.bar([left, right + 1, AXIS, this.height - AXIS], "page", "events omitted");
    }
    this.drawEvents();
    this.colour("ink");
    this.line([this.x(this.selected), AXIS - 4, this.x(this.selected), this.height]);
    this.line([this.x(this.selected), AXIS, this.x(this.selected), this.y(this.selected)], 4);
    pen.clearRect(0, 0, LEFT, this.height);
    if (run.faults.length) this.text("faults", 0, AXIS + 7, "ink");
    this.text(run.program ? "your calls" : "clients", 0, this.clients + 7, "ink");
    run.members.forEach(({ name }, lane) => {
      const y = this.top + lane * LANE;
      this.text(name, 0, y + 8, "ink");
      for (const [label, below] of Object.entries({ role: 8, log: 23, disk: 35 })) this.text(label, 44, y + below);
      if (run.faults.some(({ cut }) => cut?.length)) this.text("links", 44, y + 46);
    });
  }

  drawAxis() {
    const least = this.time(90) - this.time(0);
    const unit = 10 ** Math.floor(Math.log10(least));
    const step = unit * ([1, 2, 5].find((times) => unit * times >= least) ?? 10);
    const { zero } = this.run;
    for (let time = zero + Math.ceil((this.from - zero) / step) * step; time < this.from + this.span; time += step) {
      const x = LEFT + ((time - this.from) / least) * 90;
      this.colour("rule");
      this.line([x, 0, x, this.height]);
      this.text(clock(this.run, time), x + 4, 7);
    }
  }

  /** @param {number} lane */
  drawMember(lane) {
    const { members, faults, program } = this.run;
    const [{ changes }, y] = [members[lane], this.top + lane * LANE];
    const [first, end] = this.inSight().map((event) => leading(changes, ([at]) => at < event));
    /** Neighbours that look alike are one bar. @type {(top: number, look: (cells: string[]) => string[]) => void} */
    const strip = (top, look) => {
      let [left, drawn] = [-Infinity, /** @type {string[]} */ ([])];
      for (let at = Math.max(first - 1, 0); at <= end; at++) {
        const x = this.x(changes[at]?.[0] ?? null);
        if (at + 1 < end && Math.floor(x) === Math.floor(this.x(changes[at + 1][0]))) continue;
        const next = at < end ? look(changes[at][1].split(" ")) : [];
        if (next.join() === drawn.join()) continue;
        if (drawn.length) this.bar([left, x, y + top, top ? 13 : 16], drawn[0], ...drawn.slice(1));
        [left, drawn] = [x, next];
      }
    };
    strip(0, ([role, term]) => [
      ROLES[role] ?? "candidate",
      ...(term && !program ? [`${role}, term ${term}`, term] : [role]),
    ]);
    strip(17, ([, , last, durable, commit]) =>
      last ? [last === durable ? "page" : "unsynced", `${last}, committed ${commit}`, last] : [],
    );
    for (const { from, to, cut = [] } of faults) {
      const names = [0, 1].map((end) => cut.filter((it) => it[end] === lane).map((it) => members[it[1 - end]].name));
      const [unreached, blocked] = names.map((all) => [...new Set(all)].sort().join(" "));
      const oneWay = unreached ? `cannot send to ${unreached}` : `cannot receive from ${blocked}`;
      const label = unreached === blocked ? `partitioned from ${blocked}` : oneWay;
      const box = [this.x(Math.max(from, changes[0][0])), this.x(to), y + 39, 12];
      if ((unreached || blocked) && box[0] <= box[1]) this.bar(box, "fault", label, `× ${unreached || blocked}`, "×");
    }
  }

  drawEvents() {
    const { run, pen } = this;
    const [first, end] = this.inSight();
    const link = (/** @type {number} */ to, from = to) => [this.x(from), this.y(from), this.x(to), this.y(to)];
    const busyUntil = run.members.map(() => -Infinity);
    for (let event = first; event < run.at.length; event++) {
      const [cause, lane, kind] = [run.cause[event], run.lane[event], run.kind[event]];
      if (cause === null || cause >= end || lane === null) continue;
      if (kind === "disk" && (this.x(event) > busyUntil[lane] + 1 || this.x(cause) < busyUntil[lane] - 1)) {
        this.bar([this.x(cause), (busyUntil[lane] = this.x(event)), this.y(event) - 2, 4], "disk");
      } else if (kind === "message" && end - first < MESSAGES_MAX) {
        this.colour("message");
        pen.globalAlpha = end - first < 300 ? 0.9 : 0.3;
        this.line(link(event, cause), 2);
        pen.globalAlpha = 1;
      }
    }
    for (const [event, to] of end - first < MESSAGES_MAX ? run.lost : []) {
      const y = this.y(event) + Math.sign(to - (run.lane[event] ?? to)) * 18;
      if (event >= first && event < end) this.text("×", this.x(event) - 3, y, "cut");
    }
    this.colour("way");
    pen.lineWidth = 1.5;
    for (const event of run.way) this.line(link(event, run.way.find((it) => it === run.cause[event])), 3);
    pen.lineWidth = 1;
  }
}
