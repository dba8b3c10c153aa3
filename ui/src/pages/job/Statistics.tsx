// The duration and resource usage of finished attempts, for each main container.

import { jobPath } from "../../api/client";
import { usePoll } from "../../api/poll";
import type { Distribution, JobStatistics } from "../../api/types";
import { Card, Notice, Warnings } from "../../components";
import { formatBytes, formatCores, formatCount, formatDuration, pluralize } from "../../format";
import type { ChartSectionProps } from "./chart";
import { Fact } from "./Header";
import { Histogram } from "./Histogram";

export function Statistics({ job, intervalMs, shownWarnings }: ChartSectionProps) {
  const path = `${jobPath(job.namespace, job.uid)}/statistics`;
  const { data, error } = usePoll<JobStatistics>(path, { intervalMs });
  if (!data)
    return error ? (
      <Notice kind="warning">Statistics are unavailable: {error.message}</Notice>
    ) : null;
  return (
    <>
      <Warnings warnings={data.warnings.filter((warning) => !shownWarnings.includes(warning))} />
      {data.containers.map(
        ({ name, durationSeconds, cpuCores, peakMemoryBytes, requests, limits }) => {
          const suffix = data.containers.length > 1 ? ` of ${name}` : "";
          return (
            durationSeconds && (
              <div key={name} class="job-statistics">
                <Durations title={`Duration${suffix}`} seconds={durationSeconds} />
                <Usage
                  title={`CPU${suffix}`}
                  used={cpuCores}
                  request={requests.cpuCores}
                  limit={limits.cpuCores}
                  format={formatCores}
                />
                <Usage
                  title={`Peak memory${suffix}`}
                  used={peakMemoryBytes}
                  request={requests.memoryBytes}
                  limit={limits.memoryBytes}
                  format={formatBytes}
                />
              </div>
            )
          );
        },
      )}
    </>
  );
}

function listQuantiles({ count, p50, p95, max }: Distribution): [string, number][] {
  return Object.entries(count === 1 ? { Measured: max } : { Median: p50, p95, Maximum: max });
}

function Durations({ title, seconds }: { title: string; seconds: Distribution }) {
  return (
    <Card
      title={title}
      actions={<span class="small muted">{pluralize(seconds.count, "finished attempt")}</span>}
    >
      <dl class="facts">
        {listQuantiles(seconds).map(([name, value]) => (
          <Fact name={name}>{formatDuration(value)}</Fact>
        ))}
      </dl>
      {seconds.count > 1 && <Histogram buckets={seconds.buckets} />}
    </Card>
  );
}

interface UsageProps {
  title: string;
  used?: Distribution;
  request?: number;
  limit?: number;
  format: (value: number) => string;
}

function Usage({ title, used, request, limit, format }: UsageProps) {
  const scale = Math.max(used?.max ?? 0, request ?? 0, limit ?? 0) || 1;
  const renderRow = (name: string, value: number | undefined, kind: "measured" | "declared") => (
    <div>
      <dt>{name}</dt>
      <dd>
        <span>
          {value !== undefined && (
            <span class={`job-usage-${kind}`} style={{ width: `${(100 * value) / scale}%` }} />
          )}
        </span>
        {value === undefined ? <span class="muted">not set</span> : format(value)}
      </dd>
    </div>
  );
  return (
    <Card title={title}>
      <dl class="job-usage">
        {used && listQuantiles(used).map(([name, value]) => renderRow(name, value, "measured"))}
        {renderRow("Request", request, "declared")}
        {renderRow("Limit", limit, "declared")}
      </dl>
      <p class="chart-footer">
        {used ? compareUsage(used.max, request, limit) : "No usage was recorded."}
      </p>
    </Card>
  );
}

function compareUsage(max: number, request?: number, limit?: number): string {
  const declared = request === limit ? { request } : { request, limit };
  const shares = Object.entries(declared).flatMap(([name, value]) =>
    value ? [`${formatCount((100 * max) / value)}% of the ${name}`] : [],
  );
  return shares.length > 0
    ? `The maximum is ${shares.join(" and ")} in the manifest.`
    : "The manifest sets no request or limit.";
}
