// The distribution of durations, with a list for screen readers.

import { useLayoutEffect, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import type { Distribution } from "../../api/types";
import { formatDuration, pluralize } from "../../format";
import { useSize } from "../../size";
import { useTheme } from "../../theme";
import { readToken } from "./chart";

type Bucket = Distribution["buckets"][number];

const COUNT_STEPS = [1, 10, 100, 1e3, 1e4, 1e5, 1e6].flatMap((step) => [step, 2 * step, 5 * step]);
const MAX_LABELS = 4;
const compact = new Intl.NumberFormat("en-US", { notation: "compact" });

function describeBucket({ from, to, count }: Bucket): string {
  return `${formatDuration(from)} to ${formatDuration(to)}: ${pluralize(count, "attempt")}`;
}

export function Histogram({ buckets }: { buckets: Bucket[] }) {
  const { ref, width, height } = useSize();
  const theme = useTheme();
  const [hovered, setHovered] = useState<Bucket | undefined>(undefined);

  useLayoutEffect(() => {
    if (width === 0) return;
    // Bucket N spans N to N + 1 on the x axis, whatever its width in seconds.
    const edges = [buckets[0]?.from ?? 0, ...buckets.map((bucket) => bucket.to)];
    const stride = Math.ceil(buckets.length / MAX_LABELS);
    const axis = {
      stroke: readToken("text-muted"),
      font: `11px ${readToken("font")}`,
      ticks: { show: false },
    };
    const options: uPlot.Options = {
      width,
      height,
      padding: [8, 20, 0, 0],
      legend: { show: false },
      cursor: { x: false, y: false, drag: { x: false }, points: { show: false } },
      scales: {
        x: { time: false, range: [0, buckets.length] },
        y: { range: (_plot, _min, max) => [0, max] },
      },
      axes: [
        {
          ...axis,
          size: 20,
          grid: { show: false },
          splits: [...edges.keys()].filter((edge) => edge % stride === 0),
          values: (_, splits) => splits.map((edge) => formatDuration(edges[edge] ?? 0)),
        },
        {
          ...axis,
          size: 32,
          space: 22,
          incrs: COUNT_STEPS,
          grid: { stroke: readToken("border"), width: 1 },
          values: (_, splits) => splits.map((count) => compact.format(count)),
        },
      ],
      series: [
        {},
        {
          fill: readToken("accent"),
          width: 0,
          points: { show: false },
          paths: uPlot.paths.bars!({ size: [0.88, 48] }),
        },
      ],
      hooks: { setCursor: [(plot) => setHovered(buckets[plot.cursor.idx ?? -1])] },
    };
    const centres = buckets.map((_, position) => position + 0.5);
    const plot = new uPlot(options, [centres, buckets.map((bucket) => bucket.count)], ref.current!);
    return () => plot.destroy();
  }, [JSON.stringify(buckets), width, height, theme]);

  return (
    <div class="histogram">
      <div ref={ref} class="histogram-plot" role="img" aria-label="Histogram of durations" />
      {hovered && <div class="chart-tooltip">{describeBucket(hovered)}</div>}
      <ul class="visually-hidden">
        {buckets
          .filter((bucket) => bucket.count > 0)
          .map((bucket) => (
            <li>{describeBucket(bucket)}</li>
          ))}
      </ul>
    </div>
  );
}
