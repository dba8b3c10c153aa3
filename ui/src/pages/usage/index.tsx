import { usePoll } from "../../api/poll";
import type { DailyUsage } from "../../api/types";
import { Button, Card, EmptyState, ErrorState, Loading } from "../../components";
import { saveFile } from "../../download";
import { setQuery, useQuery, useTitle, withQuery } from "../../router";
import { formatCsv, listDays, sumSeries } from "./model";
import { UsageChart, UsageTotals } from "./UsageChart";
import "./usage.css";

const INTERVAL_MS = 15_000;
const PERIODS = Object.fromEntries([7, 30, 90, 365].map((days) => [days, `Last ${days} days`]));
const RESOURCES = { cpu: "CPU hours", memory: "Memory GiB hours", gpu: "GPU hours" };
const GROUPINGS = { user: "User", namespace: "Namespace" };

/** Returns a parameter of the URL, and the control that edits it. */
function useChoice<Key extends string>(
  parameter: string,
  label: string,
  options: Record<Key, string>,
  fallback: NoInfer<Key>,
) {
  const keys = Object.keys(options) as Key[];
  const text = useQuery().get(parameter);
  const value = keys.find((key) => key === text) ?? fallback;
  const control = (
    <select
      aria-label={label}
      value={value}
      onChange={(event) => setQuery({ [parameter]: event.currentTarget.value })}
    >
      {keys.map((key) => (
        <option value={key}>{options[key]}</option>
      ))}
    </select>
  );
  return [value, control] as const;
}

export function UsagePage() {
  useTitle("Usage");
  const [period, periodControl] = useChoice("days", "Period", PERIODS, "30");
  const days = listDays(Number(period));
  const path = withQuery("/usage", { since: `${days[0]}T00:00:00Z` });
  const { data, error } = usePoll<DailyUsage[]>(path, { intervalMs: INTERVAL_MS });
  const rows = data ?? [];
  const scarcest = rows.some((row) => row.requested.gpu) ? "gpu" : "cpu";
  const [resource, resourceControl] = useChoice("resource", "Resource", RESOURCES, scarcest);
  const [by, groupingControl] = useChoice("by", "Group by", GROUPINGS, "user");
  const series = sumSeries(rows, by, resource);
  const download = () =>
    saveFile(`usage-${days[0]}-${days.at(-1)}.csv`, new Blob([formatCsv(rows)]));
  return (
    <>
      <div class="page-header">
        <h1>Usage</h1>
        <div class="row">
          {resourceControl}
          {groupingControl}
          {periodControl}
          <Button disabledReason={data ? undefined : "No usage is loaded."} onClick={download}>
            Download CSV
          </Button>
        </div>
      </div>
      <Card title={`${RESOURCES[resource]} requested per day (UTC)`} flush>
        {!data && (error ? <ErrorState error={error} /> : <Loading />)}
        {data && series.length === 0 && <EmptyState title="No usage in this period" />}
        {series.length > 0 && (
          <>
            <UsageChart days={days} series={series} />
            <UsageTotals heading={GROUPINGS[by]} series={series} />
          </>
        )}
      </Card>
    </>
  );
}
