// The axes of the plot of results.

export interface Axis {
  /** Returns a position from 0 to 1. */
  locate: (value: string | number) => number;
  ticks: (string | number)[];
  logarithmic?: boolean;
}

/** Positive values whose extremes differ by this factor get a logarithmic axis. */
const LOG_RATIO = 100;

/** How far a result may be from the median: in typical deviations, and at least in decades. */
const OUTLIER_DISTANCE = { linear: 50, logarithmic: 10, decades: 4 };
/** How far beyond the end of its axis an outlier is drawn. */
const OUTLIER_MARGIN = 0.05;
/** A smaller step would be rounded to zero. */
const MIN_STEP = 1e-300;

const findMedian = (values: number[]) =>
  values.toSorted((a, b) => a - b)[(values.length - 1) >> 1]!;
const isNumber = (text: string) => text.trim() !== "" && Number.isFinite(Number(text));
const roundOff = (value: number) => Number(value.toPrecision(12));
const thin = <T>(ticks: T[], limit: number) =>
  ticks.filter((_, position) => position % Math.ceil(ticks.length / limit) === 0);

/** Returns the distinct values: numbers in ascending order, then the others as they appear. */
export function listLevels(values: string[]): string[] {
  const levels = [...new Set(values)];
  const numbers = levels.filter(isNumber).sort((a, b) => Number(a) - Number(b));
  return [...numbers, ...levels.filter((level) => !isNumber(level))];
}

/** The values must be finite. */
export function buildNumericAxis(values: number[], maxTicks: number): Axis {
  const [min, max] = [Math.min(...values), Math.max(...values)];
  if (!(min < max)) return { locate: () => 0.5, ticks: values.slice(0, 1) };
  const logarithmic = min > 0 && roundOff(max / min) >= LOG_RATIO && !isEvenlySpread(values);
  const scale = logarithmic ? Math.log10 : Number;
  // The difference of two finite numbers can be infinite.
  const rough = Math.max(scale(max) / maxTicks - scale(min) / maxTicks, logarithmic ? 1 : MIN_STEP);
  const magnitude = 10 ** Math.floor(Math.log10(rough));
  const step = magnitude * ([1, 2, 5].find((factor) => factor * magnitude >= rough) ?? 10);
  const first = Math.floor(scale(min) / step);
  const steps = Math.ceil(scale(max) / step) - first || 1;
  const ticks = Array.from({ length: steps + 1 }, (_, tick) => (first + tick) * step);
  const locate = (value: string | number) => (scale(Number(value)) / step - first) / steps;
  const labels = ticks.map((tick) => roundOff(logarithmic ? 10 ** tick : tick));
  // The first and last tick can be beyond the range of numbers.
  return { locate, ticks: labels.filter((tick) => Number.isFinite(locate(tick))), logarithmic };
}

/** The seeds 1 to 1,000 span decades too, but their median is not near the low end. */
function isEvenlySpread(values: number[]): boolean {
  return findMedian(values) > Math.max(...values) / 4;
}

/** Like `buildNumericAxis`, but a diverged result does not press all others into one line. */
export function buildResultAxis(values: number[], maxTicks: number): Axis & { outliers: number[] } {
  const isOutlier = findOutliers([...new Set(values)]);
  const inliers = values.filter((value) => !isOutlier(value));
  const axis = buildNumericAxis(inliers, maxTicks);
  const locateOutlier = (value: number) =>
    value > inliers[0]! ? 1 + OUTLIER_MARGIN : -OUTLIER_MARGIN;
  return {
    ...axis,
    locate: (value) =>
      isOutlier(Number(value)) ? locateOutlier(Number(value)) : axis.locate(value),
    outliers: values.filter(isOutlier),
  };
}

/** Returns a test for the values that are very far from the median of the distinct `levels`. */
function findOutliers(levels: number[]): (value: number) => boolean {
  if (levels.length < 3) return () => false;
  const isPositive = levels.every((level) => level > 0);
  const scale = isPositive ? Math.log10 : Number;
  const median = findMedian(levels.map(scale));
  const measure = (value: number) => Math.abs(scale(value) - median);
  const typical = findMedian(levels.map(measure));
  const { linear, logarithmic, decades } = OUTLIER_DISTANCE;
  const limit = isPositive
    ? Math.max(logarithmic * typical, decades)
    : linear * Math.max(typical, Math.abs(median));
  return (value) => measure(value) > limit;
}

/** The axis is categorical unless every value is a number. */
export function buildAxis(values: string[], maxTicks: number): Axis {
  const levels = listLevels(values);
  if (levels.every(isNumber)) return buildNumericAxis(levels.map(Number), maxTicks);
  const positions = new Map(levels.map((level, rank) => [level, (rank + 0.5) / levels.length]));
  return { locate: (value) => positions.get(String(value))!, ticks: thin(levels, maxTicks) };
}
