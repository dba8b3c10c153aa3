import { useMemo } from "preact/hooks";
import { namespacePath, post } from "../../api/client";
import type { PermissionCheck } from "../../api/session";
import type { CronJobList, JobRow } from "../../api/types";
import {
  Button,
  Icon,
  RelativeTime,
  showError,
  showResult,
  STATE_APPEARANCE,
  StateBadge,
} from "../../components";
import { createZonedFormat, formatTime } from "../../format";
import { jobRowUrl, withQuery } from "../../router";

export type CronJob = CronJobList["cronJobs"][number];

const NEXT_RUNS_SHOWN = 3;

interface CronJobRowProps {
  cronJob: CronJob;
  checkPermission: PermissionCheck;
}

export function CronJobRow({ cronJob, checkPermission }: CronJobRowProps) {
  const { namespace, name, suspended } = cronJob;
  const perform = (action: "trigger" | "suspend" | "resume") =>
    post(`${namespacePath(namespace)}/cronjobs/${name}/${action}`).then(showResult, showError);
  return (
    <tr>
      <td>
        <a
          class="object-name"
          href={withQuery("/", { namespace, search: `cronjob=${name}` })}
          data-row
        >
          {name}
        </a>
        {cronJob.command && <code class="small cron-command">{cronJob.command}</code>}
        <div class="small muted">
          {namespace}
          {cronJob.concurrencyPolicy !== "Allow" &&
            ` · ${cronJob.concurrencyPolicy} concurrent runs`}
        </div>
      </td>
      <td>
        <code>{cronJob.schedule}</code>
        <div class="small muted">{cronJob.timeZone}</div>
      </td>
      <td>
        <RecentRuns jobs={cronJob.recentJobs} />
      </td>
      <td>{suspended ? <StateBadge state="Suspended" /> : <NextRuns cronJob={cronJob} />}</td>
      <td>
        <div class="cron-actions">
          <Button disabledReason={checkPermission("trigger")} onClick={() => perform("trigger")}>
            Trigger
          </Button>
          <Button
            disabledReason={checkPermission("suspendCronJob")}
            onClick={() => perform(suspended ? "resume" : "suspend")}
          >
            {suspended ? "Resume" : "Suspend"}
          </Button>
        </div>
      </td>
    </tr>
  );
}

function RecentRuns({ jobs }: { jobs: JobRow[] }) {
  const [latest] = jobs;
  if (!latest) return <span class="muted">No runs yet</span>;
  return (
    <>
      <div class="cron-runs">
        {jobs.map((job) => {
          const { tone, icon } = STATE_APPEARANCE[job.state];
          const label = `${job.name}: ${job.state}, ${formatTime(job.createdAt)}`;
          return (
            <a
              key={job.uid}
              class={`tone-${tone}`}
              href={jobRowUrl(job)}
              aria-label={label}
              title={label}
            >
              <Icon name={icon} />
            </a>
          );
        })}
      </div>
      <div class="small muted">
        Latest: {latest.state}, <RelativeTime time={latest.finishedAt ?? latest.createdAt} />
      </div>
    </>
  );
}

function NextRuns({ cronJob: { nextRuns, timeZone } }: { cronJob: CronJob }) {
  const zoned = useMemo(() => createZonedFormat(timeZone), [timeZone]);
  const [next] = nextRuns;
  if (!next) return <span class="muted">None scheduled</span>;
  return (
    <>
      Next run <RelativeTime time={next} />
      {nextRuns.slice(0, NEXT_RUNS_SHOWN).map((time) => (
        <div class="small muted">{zoned.format(new Date(time))}</div>
      ))}
    </>
  );
}
