import "uplot/dist/uPlot.min.css";
import { useComputedColorScheme } from "@mantine/core";
import { useElementSize } from "@mantine/hooks";
import { useEffect, useRef } from "react";
import uPlot from "uplot";
import type { Message } from "../api/client";
import { clock, quantity, seconds } from "../format";

export interface Line {
  name: string;
  times: number[];
  values: (number | null)[];
  dashed?: boolean;
  /** It counts failures, so it is red. */
  failures?: boolean;
}

interface Props {
  name: string;
  lines: Line[];
  unit?: string;
  /** The visible time range, in Unix seconds. */
  range: [number, number];
  height: number;
  /** Horizontal rules: thresholds and limits. */
  levels?: { name: string; value: number }[];
  /** Vertical rules: operations. */
  marks?: { name: string; time: number }[];
  /** The legend shows values only under the cursor, because the text beside the chart has the current ones. */
  hideLatest?: boolean;
  /** A shaded range of time. */
  interval?: { name: string; from: number; until: number };
}

/** Converts a series to a line that is interrupted where data is missing. */
export function toLine({ resource = "", times = [], values = [], step }: Message<"HistorySeries">): Line {
  const line: Line = { name: resource, times: [], values: [] };
  times.forEach((time, i) => {
    if (time - (times[i - 1] ?? time) > 2 * seconds(step)) {
      line.times.push(time - 1);
      line.values.push(null);
    }
    line.times.push(time);
    line.values.push(values[i] ?? null);
  });
  return line;
}

const powersOfTwo = Array.from({ length: 52 }, (_, i) => 2 ** i);
const palette = ["#4c6ef5", "#0ca678", "#be4bdb", "#c98500", "#1098ad", "#868e96"];
const reds = ["#f03e3e", "#c92a2a", "#f783ac"];
const font = "11px system-ui";

// These are closer together than uPlot's own steps, so a narrow chart still has several labels.
const timeSteps = [
  ...[5, 10, 15, 20, 30],
  ...[1, 2, 3, 5, 10, 15, 20, 30].map((minutes) => minutes * 60),
  ...[1, 2, 3, 4, 6, 8, 12].map((hours) => hours * 3600),
  ...[1, 2, 3, 5, 7, 14, 30, 60, 120, 365].map((days) => days * 86_400),
];

function multiples(step: number, from: number, until: number): number[] {
  const first = Math.ceil(from / step);
  return Array.from({ length: Math.floor(until / step) - first + 1 }, (_, i) => (first + i) * step);
}

function drawRules(plot: uPlot, { levels = [], marks = [], interval }: Props, dark: boolean) {
  const { ctx, bbox } = plot;
  const px = devicePixelRatio;
  const rule = (x1: number, y1: number, x2: number, y2: number) => ctx.stroke(new Path2D(`M${x1} ${y1}L${x2} ${y2}`));
  ctx.save();
  ctx.font = `${11 * px}px system-ui`;
  ctx.lineWidth = px;
  ctx.textAlign = "left";
  ctx.textBaseline = "bottom";
  ctx.setLineDash([4 * px, 4 * px]);
  ctx.strokeStyle = ctx.fillStyle = dark ? "#ffa8a8" : "#b42318";
  for (const { name, value } of levels) {
    const y = plot.valToPos(value, "y", true);
    rule(bbox.left, y, bbox.left + bbox.width, y);
    ctx.fillText(name, bbox.left + 4 * px, y - 2 * px);
  }
  ctx.strokeStyle = ctx.fillStyle = dark ? "#ced4da" : "#434a52";
  if (interval) {
    const x = (time: number) => Math.min(Math.max(plot.valToPos(time, "x", true), bbox.left), bbox.left + bbox.width);
    const right = x(interval.until);
    ctx.fillText(interval.name, right - ctx.measureText(interval.name).width - 4 * px, bbox.top + bbox.height - 2 * px);
    ctx.globalAlpha = 0.12;
    ctx.fillRect(x(interval.from), bbox.top, right - x(interval.from), bbox.height);
    ctx.globalAlpha = 1;
  }
  // Labels fill two rows from right to left. Where there is no room, the newer operation keeps its label.
  const freeUntil = [Infinity, Infinity];
  for (const { name, time } of marks.toSorted((a, b) => b.time - a.time)) {
    const x = plot.valToPos(time, "x", true);
    if (x < bbox.left) break;
    const { width } = ctx.measureText(name);
    const left = Math.min(Math.max(x - width / 2, bbox.left), ctx.canvas.width - width);
    const row = freeUntil.findIndex((edge) => left + width < edge);
    const top = bbox.top - Math.max(row, 0) * 13 * px;
    rule(x, top, x, bbox.top + bbox.height);
    if (row < 0) continue;
    ctx.fillText(name, left, top);
    freeUntil[row] = left - 6 * px;
  }
  ctx.restore();
}

/** Labels a time axis in UTC. A tick at midnight shows its date. */
function timeLabel(time: number, step: number): string {
  const date = new Date(time * 1000);
  if (step >= 86_400 || (step >= 3600 && time % 86_400 === 0))
    return date.toLocaleDateString("en", { month: "short", day: "numeric", timeZone: "UTC" });
  return date.toISOString().slice(11, step < 60 ? 19 : 16);
}

const joined = (lines: Line[]): uPlot.AlignedData =>
  lines.length > 0 ? uPlot.join(lines.map((line) => [line.times, line.values])) : [[]];

export function Chart(props: Props) {
  const { ref, width } = useElementSize<HTMLDivElement>();
  const host = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const latest = useRef(props);
  const dark = useComputedColorScheme() === "dark";
  const names = props.lines.map((line) => line.name).join();

  // New data only redraws the plot, so the cursor and the legend keep their state.
  useEffect(() => {
    latest.current = props;
    if (plot.current?.series.length === props.lines.length + 1) plot.current.setData(joined(props.lines));
  });

  useEffect(() => {
    if (!host.current || width === 0) return;
    const { lines, unit, height, marks } = latest.current;
    const axis = {
      font,
      gap: 4,
      stroke: dark ? "#a9afb8" : "#565e68",
      grid: { stroke: dark ? "#35383d" : "#e9ecef", width: 1 },
      ticks: { show: false },
    };
    const top = (max: number) =>
      unit === "percent" ? 100 : 1.1 * Math.max(max, ...(latest.current.levels ?? []).map((level) => level.value)) || 1;
    const created = new uPlot(
      {
        width,
        height,
        padding: [marks ? 28 : 12, 24, 0, 0],
        tzDate: (time) => uPlot.tzDate(new Date(time * 1000), "Etc/UTC"),
        legend: { markers: { dash: (_plot, i) => (lines[i - 1]?.dashed ? "dashed" : "solid") } },
        cursor: { y: false, drag: { x: false } },
        scales: { x: { range: () => latest.current.range }, y: { range: (_plot, _min, max) => [0, top(max)] } },
        axes: [
          {
            ...axis,
            size: 24,
            gap: 8,
            // Labels with seconds are wider.
            space: (_plot, _axis, from, until, pixels) => ((until - from) * 44 > 30 * pixels ? 44 : 60),
            incrs: timeSteps,
            splits: (_plot, _axis, from, until, step) => multiples(step, from, until),
            values: (_plot, ticks, _axis, _space, step) => ticks.map((t) => timeLabel(t, step)),
          },
          {
            ...axis,
            size: unit === "percent" ? 30 : 56,
            space: 24,
            ...(unit === "bytes" && { incrs: powersOfTwo }),
            values: (_plot, ticks) => ticks.map((v) => quantity(v, unit)),
          },
        ],
        series: [
          { label: "Time", value: (_plot, t: number | null) => (t === null ? "" : clock(t * 1000)) },
          ...lines.map((line, i): uPlot.Series => ({
            label: line.name,
            stroke: line.failures ? reds[i % reds.length] : palette[i % palette.length],
            width: 2,
            dash: line.dashed ? [6, 4] : undefined,
            points: { show: () => latest.current.lines[i]?.values.length === 1 },
            value: (_plot, value: number | null, _series, index) => {
              if (index === null && latest.current.hideLatest) return "";
              const shown = index === null ? latest.current.lines[i]?.values.at(-1) : value;
              return shown == null ? "–" : quantity(shown, unit);
            },
          })),
        ],
        hooks: { draw: [(self) => drawRules(self, latest.current, dark)] },
      },
      joined(lines),
      host.current,
    );
    plot.current = created;
    return () => {
      created.destroy();
      plot.current = null;
    };
  }, [width, dark, names]);

  return (
    <div
      ref={ref}
      role="img"
      aria-label={props.name}
      aria-description={props.levels?.map((level) => level.name).join(", ")}
      style={{ minHeight: props.height, contain: "inline-size" }}
    >
      <div ref={host} />
    </div>
  );
}
