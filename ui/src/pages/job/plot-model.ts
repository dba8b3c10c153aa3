// The axes of the plot of results.

export interface Axis {
  /** Returns a position from 0 to 1. */
  locate: (value: string | number) => number;
  ticks: (string | number)[];
  logarithmic?: boolean;
}

/** Positive values whose extremes differ by this factor get a logarithmic axis. */
const LOG_RATIO = 100;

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
  const rough = Math.max((scale(max) - scale(min)) / maxTicks, logarithmic ? 1 : 0);
  const magnitude = 10 ** Math.floor(Math.log10(rough));
  const step = magnitude * ([1, 2, 5].find((factor) => factor * magnitude >= rough) ?? 10);
  const first = Math.floor(scale(min) / step);
  const steps = Math.ceil(scale(max) / step) - first || 1;
  const ticks = Array.from({ length: steps + 1 }, (_, tick) => (first + tick) * step);
  return {
    locate: (value) => (scale(Number(value)) / step - first) / steps,
    ticks: ticks.map((tick) => roundOff(logarithmic ? 10 ** tick : tick)),
    logarithmic,
  };
}

/** The seeds 1 to 1,000 span decades too, but their median is not near the low end. */
function isEvenlySpread(values: number[]): boolean {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[(sorted.length - 1) >> 1]! > sorted.at(-1)! / 4;
}

/** The axis is categorical unless every value is a number. */
export function buildAxis(values: string[], maxTicks: number): Axis {
  const levels = listLevels(values);
  if (levels.every(isNumber)) return buildNumericAxis(levels.map(Number), maxTicks);
  const positions = new Map(levels.map((level, rank) => [level, (rank + 0.5) / levels.length]));
  return { locate: (value) => positions.get(String(value))!, ticks: thin(levels, maxTicks) };
}
