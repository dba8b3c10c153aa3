// Totals and CSV from the daily usage.

import type { DailyUsage, ResourceHours } from "../../api/types";

type Resource = keyof ResourceHours;
type Grouping = "user" | "namespace";

export interface UsageSeries {
  name: string;
  requested: number;
  used: number;
  /** Requested hours by date. */
  byDay: Map<string, number>;
}

const DAY_MS = 86_400_000;

/** The last `count` dates in UTC, ending with today. */
export function listDays(count: number): string[] {
  const start = Date.now() - (count - 1) * DAY_MS;
  return Array.from({ length: count }, (_, day) =>
    new Date(start + day * DAY_MS).toISOString().slice(0, 10),
  );
}

/** Sums the hours of each user or namespace that has any, largest first. */
export function sumSeries(rows: DailyUsage[], by: Grouping, resource: Resource): UsageSeries[] {
  const all = new Map<string, UsageSeries>();
  for (const row of rows) {
    const name = row[by] || "(unknown)";
    const series = all.get(name) ?? { name, requested: 0, used: 0, byDay: new Map() };
    const requested = row.requested[resource] ?? 0;
    series.requested += requested;
    series.used += row.used[resource] ?? 0;
    series.byDay.set(row.day, (series.byDay.get(row.day) ?? 0) + requested);
    all.set(name, series);
  }
  return [...all.values()]
    .filter(({ requested, used }) => requested + used > 0)
    .sort((a, b) => b.requested - a.requested || b.used - a.used);
}

export function formatCsv(rows: DailyUsage[]): string {
  const header =
    "day,namespace,user,cpu_hours_requested,cpu_hours_used," +
    "memory_gib_hours_requested,memory_gib_hours_used,gpu_hours_requested";
  // The apostrophe keeps a spreadsheet from evaluating a name as a formula.
  const quote = (text: string) => `"${text.replace(/^[=+@-]/, "'$&").replaceAll('"', '""')}"`;
  const lines = rows.map(({ day, namespace, user, requested, used }) => {
    // As in `piecework usage`, use that was not measured is an empty cell.
    const hours = [
      requested.cpu ?? 0,
      used.cpu,
      requested.memory ?? 0,
      used.memory,
      requested.gpu ?? 0,
    ];
    return [day, namespace, quote(user), ...hours.map((value) => value?.toFixed(6))].join(",");
  });
  return [header, ...lines, ""].join("\n");
}
