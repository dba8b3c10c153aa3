// Stacked bars per day, and the table of totals that is their legend.

import type { UsageSeries } from "./model";

/** The Okabe-Ito colours, which stay distinct with colour blindness. Further series are grey. */
const COLOURS = ["#0072b2", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#d55e00"];
const hours = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 4 });

const selectColour = (rank: number) => ({ background: COLOURS[rank] ?? "var(--border-strong)" });

export function UsageChart({ days, series }: { days: string[]; series: UsageSeries[] }) {
  const sumDay = (day: string) => series.reduce((sum, { byDay }) => sum + (byDay.get(day) ?? 0), 0);
  const peak = Math.max(...days.map(sumDay));
  if (peak === 0) return <p class="card-body muted">No Pod had a request for this resource.</p>;
  const step = 10 ** Math.floor(Math.log10(peak));
  const top = Math.ceil(peak / step) * step;
  const renderSegment = (day: string, { name, byDay }: UsageSeries, rank: number) => {
    const value = byDay.get(day) ?? 0;
    const style = { ...selectColour(rank), height: `${(100 * value) / top}%` };
    return value > 0 && <span title={`${day}, ${name}: ${hours.format(value)}`} style={style} />;
  };
  return (
    <div class="card-body usage-chart small muted" role="img" aria-label="Requested hours per day">
      <div class="usage-scale">
        {[top, top / 2, 0].map((value) => (
          <span>{hours.format(value)}</span>
        ))}
      </div>
      <div class="usage-bars">
        {days.map((day) => (
          <div key={day}>{series.map((each, rank) => renderSegment(day, each, rank))}</div>
        ))}
      </div>
      <div class="usage-days">
        {[days[0], days[Math.floor(days.length / 2)], days.at(-1)].map((day) => (
          <span>{day}</span>
        ))}
      </div>
    </div>
  );
}

export function UsageTotals({ heading, series }: { heading: string; series: UsageSeries[] }) {
  const total = series.reduce((sum, { requested }) => sum + requested, 0);
  return (
    <table class="usage-totals">
      <thead>
        <tr>
          <th>{heading}</th>
          <th class="numeric">Requested</th>
          <th class="numeric">Used</th>
          <th class="numeric">Share</th>
        </tr>
      </thead>
      <tbody>
        {series.map(({ name, requested, used }, rank) => (
          <tr key={name}>
            <td class="object-name">
              <span class="usage-swatch" style={selectColour(rank)} />
              {name}
            </td>
            <td class="numeric">{hours.format(requested)}</td>
            <td class="numeric">{used > 0 ? hours.format(used) : "–"}</td>
            <td class="numeric">{total > 0 ? `${Math.round((100 * requested) / total)}%` : "–"}</td>
          </tr>
        ))}
      </tbody>
    </table>
  );
}
