// A Job's runs, dependencies, Events and manifest.

import type { JobDetail } from "../../api/types";
import {
  Badge,
  Button,
  Card,
  Progress,
  RelativeTime,
  showError,
  showToast,
  StateBadge,
} from "../../components";
import { jobUrl } from "../../router";
import { Fact } from "./Header";
import { logsUrl } from "./links";

const RELATIONS: Record<JobDetail["related"][number]["relation"], string> = {
  "after-success": "Starts after the success of",
  "after-failure": "Starts after the failure of",
  "after-any": "Starts after the end of",
};

export function Runs({ detail: { job, runs } }: { detail: JobDetail }) {
  if (job.runNumber === 0) return null;
  const rows = [job, ...runs.filter((run) => run.uid !== job.uid).reverse()];
  return (
    <Card title="Runs" flush>
      <div class="item-table job-scroller">
        <table>
          <thead>
            <tr>
              {["Run", "Command", "Job's state", "Job's total", "Created"].map((title) => (
                <th>{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.map((run) => (
              <tr key={run.uid}>
                <td>
                  <a href={logsUrl(job, run.uid === job.uid ? {} : { run: run.uid })}>
                    {run.runName}
                  </a>
                </td>
                <td>
                  <pre class="item-value">{run.command ?? "–"}</pre>
                </td>
                <td>
                  <StateBadge state={run.state} />
                </td>
                <td>
                  <Progress job={run} />
                </td>
                <td>
                  <RelativeTime time={run.createdAt} />
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </Card>
  );
}

export function Dependencies({ detail: { job, related } }: { detail: JobDetail }) {
  if (related.length === 0) return null;
  return (
    <Card title="Dependencies">
      <dl class="facts">
        {related.map(({ relation, name, uid, state }) => (
          <Fact name={RELATIONS[relation]}>
            <span class="row">
              <a href={jobUrl(job.namespace, uid ?? name)}>{name}</a>
              {state && <StateBadge state={state} />}
            </span>
          </Fact>
        ))}
      </dl>
    </Card>
  );
}

export function Events({ detail: { job, events } }: { detail: JobDetail }) {
  if (events.length === 0) {
    return (
      <Card title="Events">
        <p class="muted">
          {job.archived ? "The history does not keep Events." : "No recent Events."}
        </p>
      </Card>
    );
  }
  return (
    <Card title="Events" flush>
      <ul class="job-scroller job-events" tabIndex={0} aria-label="Recent Events">
        {events.map(({ type, reason, object, message, count, time }) => (
          <li>
            <span class="muted">
              <RelativeTime time={time} />
            </span>
            <span>
              {type === "Warning" ? (
                <Badge tone="warning" icon="warning">
                  {reason}
                </Badge>
              ) : (
                reason
              )}
            </span>
            <span>
              {message}
              {count > 1 && <span class="muted"> ({count} times)</span>}
            </span>
            <span class="muted">{object}</span>
          </li>
        ))}
      </ul>
    </Card>
  );
}

export function Manifest({ detail: { manifest } }: { detail: JobDetail }) {
  const copy = () =>
    navigator.clipboard.writeText(manifest).then(() => showToast("Copied"), showError);
  return (
    <details class="card job-manifest">
      <summary>Manifest</summary>
      <div class="card-body">
        <Button onClick={copy}>Copy YAML</Button>
        <pre>{manifest}</pre>
      </div>
    </details>
  );
}
