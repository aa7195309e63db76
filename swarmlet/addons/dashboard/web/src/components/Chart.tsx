/** One graph over time. Its caption has the values in words: the newest, or those pointed at. */

import { useEffect, useRef, useState } from "preact/hooks";
import type uPlot from "uplot";
import { clock } from "../lib/format.ts";
import { isDark } from "../lib/theme.ts";

const HEIGHT = 168;
/** Steps of an axis for bytes, so that its labels are round. */
const POWERS_OF_TWO = Array.from({ length: 50 }, (_, power) => 2 ** power);

export interface ChartProps {
  title: string;
  /** Seconds since 1970. */
  times: number[];
  series: { label: string; values: number[] }[];
  format: (value: number) => string;
  /** The axis goes at least so far. */
  top: number;
  /** Seconds that the graph spans, up to the newest value. */
  span: number;
  remark?: string;
}

export function Chart(props: ChartProps) {
  const { title, times, series, format, remark } = props;
  const box = useRef<HTMLDivElement>(null);
  const newest = useRef(props);
  newest.current = props;
  const [plot, setPlot] = useState<uPlot | undefined>(undefined);
  const [pointed, setPointed] = useState<number | undefined>(undefined);
  const [hasFailed, setFailed] = useState(false);
  const isDrawnDark = isDark.value;

  useEffect(() => {
    const element = box.current as HTMLDivElement;
    let made: uPlot | undefined;
    let isGone = false;
    const resizes = new ResizeObserver(() =>
      made?.setSize({ width: element.clientWidth, height: HEIGHT }),
    );
    import("../lazy/plot.ts").then(
      ({ Plot }) => {
        if (isGone) return;
        const settings = options(() => newest.current, isDrawnDark, setPointed);
        made = new Plot(
          { ...settings, width: element.clientWidth },
          dataOf(newest.current),
          element,
        );
        resizes.observe(element);
        setPlot(made);
      },
      () => setFailed(true),
    );
    return () => {
      isGone = true;
      resizes.disconnect();
      made?.destroy();
    };
  }, [isDrawnDark]);
  useEffect(() => plot?.setData(dataOf(props)), [plot, props]);

  const at = pointed ?? times.length - 1;
  const peak = Math.max(0, ...series.flatMap((one) => one.values));
  return (
    <figure class="card chart">
      <figcaption>
        <span class="chart-title">
          {title}
          <small>{pointed === undefined ? remark : clock(1000 * (times[at] ?? Number.NaN))}</small>
        </span>
        {series.map(({ label, values }, place) => (
          <span key={label} class={`reading series-${place}`}>
            {series.length > 1 && <small>{label}</small>}
            <b>{values[at] === undefined ? "–" : format(values[at])}</b>
          </span>
        ))}
      </figcaption>
      <div
        ref={box}
        class="plot"
        role="img"
        aria-label={`${title}: the peak was ${format(peak)}`}
      />
      {hasFailed && <p class="note">The graph cannot be drawn. Reload the page.</p>}
    </figure>
  );
}

function dataOf({ times, series }: ChartProps): uPlot.AlignedData {
  return [times, ...series.map((one) => one.values)];
}

/** A canvas knows no CSS variables, so these repeat --series-0, --series-1, --muted and --line. */
function options(props: () => ChartProps, dark: boolean, point: (at?: number) => void) {
  const colours = dark ? ["#8b93ff", "#2dd4bf"] : ["#4f46e5", "#0d9488"];
  const axis = {
    stroke: dark ? "#98a1b3" : "#5b6475",
    font: `11px ${getComputedStyle(document.body).fontFamily}`,
    ticks: { show: false },
    grid: { stroke: dark ? "#262b36" : "#e9ebf0", width: 1 },
  };
  const end = () => props().times.at(-1) ?? Date.now() / 1000;
  const label = (time: number) => clock(1000 * time).slice(0, props().span >= 600 ? 5 : 8);
  return {
    height: HEIGHT,
    padding: [10, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [(plot) => point(plot.cursor.idx ?? undefined)] },
    scales: {
      x: { range: () => [end() - props().span, end()] },
      y: { range: (_, _low, high) => [0, high > props().top ? 1.1 * high : props().top] },
    },
    axes: [
      { ...axis, grid: { show: false }, size: 28, space: 76, values: (_, all) => all.map(label) },
      {
        ...axis,
        size: 72,
        space: 32,
        ...(props().top > 100 && { incrs: POWERS_OF_TWO }),
        values: (_, all) => all.map(props().format),
      },
    ],
    series: [
      {},
      ...props().series.map((_, place) => ({
        stroke: colours[place],
        fill: `${colours[place]}1f`,
        width: 1.75,
        points: { show: (plot: uPlot) => plot.data[0].length === 1 },
      })),
    ],
  } satisfies Omit<uPlot.Options, "width">;
}
