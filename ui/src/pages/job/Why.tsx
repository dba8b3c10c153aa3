// The explanation of `piecework why`, with links to the logs of the failures.

import { useState } from "preact/hooks";
import type { Explanation, FailureSummary, JobRow, JobState } from "../../api/types";
import { Button, CopyCommand, Icon, RelativeTime, STATE_APPEARANCE } from "../../components";
import { formatCount } from "../../format";
import { setQuery } from "../../router";
import { formatCause } from "../logs/attempts";
import { itemUrl, logsUrl } from "./links";

const MAX_INITIAL_GROUPS = 4;

const DOUBT = { tone: "warning", icon: "warning" } as const;

const HEADLINES: Record<JobState, string> = {
  Suspended: "This Job is suspended",
  Waiting: "This Job is waiting",
  Running: "This Job is running",
  Complete: "This Job is complete",
  Failed: "This Job failed",
  Cancelled: "This Job was cancelled",
  Interrupted: "This Job was interrupted",
};

interface WhyProps {
  job: JobRow;
  explanation: Explanation;
  /** Some results are stale or gone. */
  isInDoubt: boolean;
}

export function Why({ job, explanation, isInDoubt }: WhyProps) {
  const { state, summary, causes, failures, nextRetry, notes, commands } = explanation;
  const { tone, icon } = state === "Complete" && isInDoubt ? DOUBT : STATE_APPEARANCE[state];
  const [limit, setLimit] = useState(MAX_INITIAL_GROUPS);
  return (
    <section class={`card why tone-${tone}`} aria-label="Explanation">
      <div class="why-summary">
        <Icon name={icon} />
        <div>
          <h2>
            {HEADLINES[state]}: {summary}
          </h2>
          {causes.map(({ reason, message }) => (
            <p key={reason}>
              {!job.command && <span class="why-reason">{reason}:</span>} {message}
            </p>
          ))}
          {nextRetry && (
            <p>
              Next retry: <RelativeTime time={nextRetry} />
            </p>
          )}
          {notes.map((note) => (
            <p class="muted">{note}</p>
          ))}
        </div>
      </div>
      {failures.slice(0, limit).map((failure, position) => (
        <FailureGroup key={position} job={job} failure={failure} />
      ))}
      {failures.length > limit && (
        <div>
          <Button onClick={() => setLimit(Infinity)}>Show all {failures.length} causes</Button>
        </div>
      )}
      {commands.length > 0 && (
        <div class="row">
          <span class="small muted">Try</span>
          {commands.map((command) => (
            <CopyCommand key={command} command={command} />
          ))}
        </div>
      )}
    </section>
  );
}

function FailureGroup({ job, failure }: { job: JobRow; failure: FailureSummary }) {
  const { message, items, itemCount, pod, lastLines, reason, exitCode } = failure;
  // An item can have failed in several ways, so the link says which attempt to show.
  const failed = { failed: true, cause: formatCause(failure) };
  const example = items[0]
    ? itemUrl(job, items[0].index, failed)
    : logsUrl(job, { pod, ...failed });
  const search = `reason=${reason}${exitCode === undefined ? "" : ` exitCode=${exitCode}`}`;
  return (
    <div class="failure">
      <div>
        <h3>{message}</h3>
        <div class="failure-links">
          <a href={example}>Open log</a>
          {items.map(({ index, input }) => (
            <a
              key={index}
              class="failure-item"
              href={itemUrl(job, index, failed)}
              title={input}
              aria-label={`Log of item ${index}`}
            >
              {index}
            </a>
          ))}
          {itemCount > items.length && (
            <a href="#results" onClick={() => setQuery({ search, page: undefined })}>
              {formatCount(itemCount - items.length)} more
            </a>
          )}
        </div>
      </div>
      {lastLines.length > 0 && <pre>{lastLines.join("\n")}</pre>}
    </div>
  );
}
