import type { JobRow } from "../api/types";
import { formatCount } from "../format";

/** A Job's succeeded, failed and active items, as a bar and in words. */
export function Progress({ job }: { job: JobRow }) {
  const { completions, succeeded, failed, cancelled, active } = job;
  // The active Pods of a waiting Job have not started, so they do not fill the bar.
  const waiting = job.state === "Waiting";
  const total = Math.max(completions ?? succeeded + failed + active, 1);
  // `failed` may count attempts that were retried, so it only gets the space that is left.
  const segments = {
    succeeded,
    failed: Math.min(failed, total - succeeded - active),
    started: waiting ? 0 : active,
  };
  return (
    <div class="progress">
      <div
        class="progress-bar"
        role="progressbar"
        aria-label={`Progress of ${job.name}`}
        aria-valuemax={total}
        aria-valuenow={succeeded}
      >
        {Object.entries(segments)
          .filter(([, count]) => count > 0)
          .map(([name, count]) => (
            <span
              key={name}
              class={`progress-${name}`}
              style={{ width: `${(100 * count) / total}%` }}
            />
          ))}
      </div>
      <div class="small muted">
        {formatCount(succeeded)}
        {completions === undefined ? " succeeded" : ` / ${formatCount(completions)}`}
        {active > 0 && ` · ${formatCount(active)} ${waiting ? "pending" : "active"}`}
        {failed > 0 && (
          <>
            {" "}
            · <span class="progress-failures">{formatCount(failed)} failed</span>
          </>
        )}
        {cancelled > 0 && ` · ${formatCount(cancelled)} cancelled`}
      </div>
    </div>
  );
}
