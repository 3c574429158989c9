// Latencies over time on a logarithmic scale.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { clock, latency } from "./format";
import { now } from "./poll";
import { t } from "./texts";

export interface Series {
  label: string;
  classes: string;
  points: { age: number; value: number }[];
}

interface Props {
  series: Series[];
  period: number;
  limits: [label: string, value: number][];
  marks: [label: string, age: number][];
}

const [HEIGHT, LEFT, TOP, BOTTOM] = [260, 54, 16, 236];

/** Points further apart than this are not joined. */
const GAP_SECONDS = 12;

export function Chart({ series, period, limits, marks }: Props) {
  const element = useRef<HTMLDivElement>(null);
  const [right, setRight] = useState(280);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => entry && setRight(entry.contentRect.width - 4));
    if (element.current) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  const points = series.flatMap((line) => line.points);
  const values = [...points.map((point) => point.value), ...limits.map(([, value]) => value)];
  const low = Math.floor(Math.log10(Math.min(0.001, ...values)));
  const high = Math.log10(Math.max(...values)) + 0.3;
  // A young cluster fills the width too.
  const span = Math.min(period, Math.max(20, ...points.map((point) => point.age)));
  const x = (age: number) => right - (age / span) * (right - LEFT);
  const y = (value: number) => BOTTOM - ((Math.log10(value) - low) / (high - low)) * (BOTTOM - TOP);
  const path = ({ points }: Series) =>
    points
      .map(({ age, value }, index) => {
        const isJoined = age - (points[index - 1]?.age ?? -Infinity) < GAP_SECONDS;
        return `${isJoined ? "L" : "M"}${x(age).toFixed(1)} ${y(value).toFixed(1)}h0`;
      })
      .join("");
  const decades = Array.from({ length: Math.floor(high) - low + 1 }, (_, index) => 10 ** (low + index));
  return (
    <div ref={element}>
      <svg class="chart" width="100%" height={HEIGHT} role="img" aria-label={t("latency")}>
        {decades.map((value) => (
          <g>
            <path class="grid" d={`M${LEFT} ${y(value)}H${right}`} />
            <text x={LEFT - 8} y={y(value) + 4} text-anchor="end">
              {latency(value)}
            </text>
          </g>
        ))}
        {(["end", "middle", "start"] as const).map((anchor, half) => (
          <text x={x((half * span) / 2)} y={HEIGHT - 4} text-anchor={anchor}>
            {clock(now() - (half * span) / 2)}
          </text>
        ))}
        {marks
          .filter(([, age]) => age < span)
          .map(([label, age]) => (
            <g>
              <title>{label}</title>
              <path class="mark" d={`M${x(age)} ${TOP}V${BOTTOM}`} />
              <text x={x(age)} y={TOP - 4} text-anchor="middle">
                ★
              </text>
            </g>
          ))}
        {series.map((line) => (
          <path class={`line ${line.classes}`} d={path(line)}>
            <title>{line.label}</title>
          </path>
        ))}
        {limits.map(([label, value]) => (
          <g class="limit">
            <path d={`M${LEFT} ${y(value)}H${right}`} />
            <text x={LEFT + 6} y={y(value) - 5}>
              {label} · {latency(value)}
            </text>
          </g>
        ))}
      </svg>
    </div>
  );
}
