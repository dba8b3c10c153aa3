import type { ComponentChildren } from "preact";
import { useSession } from "../../api/session";
import type { JobDetail } from "../../api/types";
import {
  Badge,
  CopyCommand,
  isLocalRun,
  Progress,
  RelativeTime,
  StateBadge,
} from "../../components";
import { formatCount, formatDuration, formatRate, secondsBetween } from "../../format";
import { withQuery } from "../../router";
import { Actions } from "./Actions";
import { logsUrl } from "./links";

export function Header({ detail, isInDoubt }: { detail: JobDetail; isInDoubt: boolean }) {
  const { job } = detail;
  const { user } = useSession();
  const { namespace, startedAt, finishedAt } = job;
  const elapsing = job.state === "Running" || job.state === "Waiting";
  return (
    <div class="stack">
      <div class="page-header">
        <div class="row">
          <a class="breadcrumb" href={withQuery("/", { namespace })}>
            {namespace}
          </a>
          <h1>{job.name}</h1>
          <StateBadge state={job.state} />
          {job.archived && (
            <Badge tone="neutral" icon="clock">
              {isLocalRun(job) ? "Local run" : "Archived"}
            </Badge>
          )}
        </div>
        <div class="row job-actions">
          <a class="button" href={logsUrl(job)}>
            Logs
          </a>
          <Actions detail={detail} isInDoubt={isInDoubt} />
        </div>
      </div>
      <div class="job-overview">
        <Progress job={job} />
        <dl class="facts">
          {job.etaSeconds !== undefined && (
            <Fact name="ETA">{formatDuration(Math.ceil(job.etaSeconds))}</Fact>
          )}
          {!!job.rate && <Fact name="Rate">{formatRate(job.rate)}</Fact>}
          {startedAt && (finishedAt || elapsing) && (
            <Fact name={job.runNumber > 0 ? "Duration of last run" : "Duration"}>
              {formatDuration(secondsBetween(startedAt, finishedAt))}
            </Fact>
          )}
          {job.parallelism !== undefined && (
            <Fact name="Parallelism">{formatCount(job.parallelism)}</Fact>
          )}
          {job.owner && job.owner !== user && <Fact name="Owner">{job.owner}</Fact>}
          <Fact name={job.runNumber > 0 ? "Last run" : "Created"}>
            <RelativeTime time={job.createdAt} />
          </Fact>
          {finishedAt && (
            <Fact name="Finished">
              <RelativeTime time={finishedAt} />
            </Fact>
          )}
          {job.cronJob && (
            <Fact name="CronJob">
              <a href={withQuery("/cronjobs", { namespace })}>{job.cronJob}</a>
            </Fact>
          )}
          {job.controller && (
            <Fact name="Controlled by">
              <a href={withQuery("/", { namespace, search: job.controller })}>{job.controller}</a>
            </Fact>
          )}
        </dl>
      </div>
      {job.command && (
        <dl class="facts">
          <Command text={job.command} />
          {job.directory && <Fact name="Directory">{job.directory}</Fact>}
        </dl>
      )}
      {detail.rerunCommand && (
        <div class="row" role="group" aria-label="Rerun">
          <span class="small muted">Rerun from a terminal</span>
          <CopyCommand command={detail.rerunCommand} />
        </div>
      )}
    </div>
  );
}

export function Command({ text }: { text: string }) {
  return (
    <div class="workload-command">
      <dt>Command</dt>
      <dd>{text ? <pre tabIndex={0}>{text}</pre> : "The image's default"}</dd>
    </div>
  );
}

/** An entry of a `<dl class="facts">`. */
export function Fact({ name, children }: { name: string; children: ComponentChildren }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}
