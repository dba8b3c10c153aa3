// What the charts of the Job page have in common.

import type { JobRow } from "../../api/types";

/** The props of a section that polls its own data. */
export interface ChartSectionProps {
  job: JobRow;
  intervalMs: number;
  /** Already at the top of the page. */
  shownWarnings: string[];
}

/** Reads a design token of the current theme, for drawing on a canvas. */
export function readToken(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);
}
