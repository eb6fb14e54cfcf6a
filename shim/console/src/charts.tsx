// The charts of the last hour.

import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";

import { call, usePoll } from "./api";
import { Card, Loaded, clock, duration, number, size } from "./ui";

interface Rate {
  per_s: number;
  mean_s: number | null;
  p99_s: number | null;
}
interface Point {
  time: number;
  reads: Rate;
  writes: Rate;
  fsyncs: Rate;
  revisions_per_s: number;
  db_bytes: number;
}
interface Spec {
  title: string;
  note: string;
  format: (value: number | null | undefined) => string;
  series: Record<string, (point: Point) => number | null>;
}

/** These have enough contrast in both themes. */
const [COLORS, LABELS, GRID] = [["#4c82f0", "#dd8420"], "#7b8494", "#80889826"];
const HEIGHT = 125;

const latency = (title: string, kind: "reads" | "writes" | "fsyncs"): Spec => ({
  title,
  note: "this member",
  format: duration,
  series: { mean: (point) => point[kind].mean_s, p99: (point) => point[kind].p99_s },
});

const CHARTS: Spec[] = [
  {
    title: "Requests per second",
    note: "this member",
    format: number,
    series: { reads: (point) => point.reads.per_s, writes: (point) => point.writes.per_s },
  },
  latency("Read latency", "reads"),
  latency("Write latency", "writes"),
  {
    title: "Revisions per second",
    note: "cluster",
    format: number,
    series: { rate: (point) => point.revisions_per_s },
  },
  { title: "Store size", note: "cluster", format: size, series: { size: (point) => point.db_bytes } },
  latency("WAL fsync latency", "fsyncs"),
];

export function Charts() {
  const points = usePoll(() => call<Point[]>("charts"), 5000);
  return (
    <Loaded from={points}>
      {(points) => (
        <div class="grid thirds">
          {CHARTS.map((spec) => (
            <Chart {...spec} points={points} />
          ))}
        </div>
      )}
    </Loaded>
  );
}

function Chart({ title, note, format, series, points }: Spec & { points: Point[] }) {
  const [element, plot] = [useRef<HTMLDivElement>(null), useRef<uPlot>(null)];
  useLayoutEffect(() => {
    const axis = { stroke: LABELS, grid: { stroke: GRID, width: 1 }, ticks: { show: false }, font: "11px system-ui" };
    const options: uPlot.Options = {
      width: 300,
      height: HEIGHT,
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { range: (_, min, max) => [Math.min(min, max - 30), max] },
        y: { range: (_, _min, max) => [0, max * 1.1 || 1] },
      },
      axes: [
        { ...axis, size: 24, space: 80, values: (_, times) => times.map(clock) },
        { ...axis, size: 58, space: 24, values: (_, values) => values.map(format) },
      ],
      series: [
        {},
        ...Object.keys(series).map((label, at): uPlot.Series => ({
          label,
          stroke: COLORS[at],
          fill: COLORS[at] + "18",
          width: 1.5,
          points: { size: 3 },
          value: (plot, value, column, row) => format(row == null ? Array.from(plot.data[column] ?? []).at(-1) : value),
        })),
      ],
    };
    const chart = (plot.current = new uPlot(options, [[]], element.current!));
    const observer = new ResizeObserver(([entry]) => chart.setSize({ width: entry.contentRect.width, height: HEIGHT }));
    observer.observe(element.current!);
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, []);
  useLayoutEffect(() => {
    plot.current!.setData([
      points.map((point) => point.time),
      ...Object.values(series).map((read) => points.map(read)),
    ]);
  }, [points]);
  return (
    <Card title={title} note={note}>
      <div class="chart" ref={element} />
    </Card>
  );
}
