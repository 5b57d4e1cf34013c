import type { Message } from "../api/client";
import { duration, seconds } from "../format";
import { money } from "./format";

type Point = Message<"CostPoint">;

const box = { left: 64, right: 560, top: 40, bottom: 300 };
const downtimeTicks = [1, 10, 60, 600, 3600, 21_600, 172_800, 2_592_000, 31_536_000];
const downtime = (p: Point) => Math.max(seconds(p.downtime_per_year), 1);

/** Plots the hourly cost against the expected downtime, which has a logarithmic axis. */
export function Curve({ points, marks }: { points: Point[]; marks: (Point & { name: string })[] }) {
  const all = [...points, ...marks];
  const low = downtimeTicks.findLast((tick) => all.every((p) => tick <= downtime(p))) ?? 1;
  const high = downtimeTicks.find((tick) => tick > low && all.every((p) => tick >= downtime(p))) ?? 2 * low;
  const highest = Math.max(...all.map((p) => p.hourly_cost ?? 0)) || 1;
  const x = (value: number) => box.left + ((box.right - box.left) * Math.log(value / low)) / Math.log(high / low);
  const y = (cost = 0) => box.bottom - ((box.bottom - box.top) * cost) / highest;
  return (
    <svg
      viewBox="0 0 600 350"
      role="img"
      aria-label="Hourly cost against downtime; the table has the values"
      fill="currentColor"
      fontSize={11}
      textAnchor="middle"
    >
      {[0, highest / 2, highest].map((cost) => (
        <g key={cost}>
          <path d={`M${box.left} ${y(cost)}H${box.right}`} stroke="currentColor" opacity={0.15} />
          <text x={box.left - 10} y={y(cost) + 4} textAnchor="end">
            {money(cost)}
          </text>
        </g>
      ))}
      {downtimeTicks
        .filter((tick) => tick >= low && tick <= high)
        .map((tick) => (
          <text key={tick} x={x(tick)} y={box.bottom + 22}>
            {duration(tick)}
          </text>
        ))}
      <text x={(box.left + box.right) / 2} y={box.bottom + 44}>
        Expected downtime per group and year
      </text>
      <text transform="translate(12 170) rotate(-90)">Cost per hour</text>
      <polyline
        points={points.map((p) => `${x(downtime(p))},${y(p.hourly_cost)}`).join(" ")}
        fill="none"
        stroke="#4c6ef5"
        strokeWidth={2}
      />
      {points.map((p) => (
        <circle key={p.target_availability} cx={x(downtime(p))} cy={y(p.hourly_cost)} r={3.5} fill="#4c6ef5" />
      ))}
      {marks.map((p, i) => (
        <g key={p.name} transform={`translate(${x(downtime(p))} ${y(p.hourly_cost)})`}>
          <circle r={6 + 3 * i} fill="none" stroke={i ? "#e8590c" : "#0ca678"} strokeWidth={2} />
          <text y={-13 - 12 * i} fontWeight={600}>
            {p.name}
          </text>
        </g>
      ))}
    </svg>
  );
}
