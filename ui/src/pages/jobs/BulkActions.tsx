// Applies an action to each selected Job whose state suits it.

import { useState } from "preact/hooks";
import { refreshViews } from "../../api/client";
import type { ActionResult, JobAction, JobRow } from "../../api/types";
import { Button, JobActionDialog, postJobAction, showResult, showToast } from "../../components";
import { pluralize } from "../../format";

const MAX_SHOWN_LINES = 3;

function summarize(lines: string[]): string {
  const more = lines.length - MAX_SHOWN_LINES;
  return [...lines.slice(0, MAX_SHOWN_LINES), ...(more > 0 ? [`and ${more} more`] : [])].join("\n");
}

const isActive = (job: JobRow) => job.state === "Running" || job.state === "Waiting";
const isSuspended = (job: JobRow) => job.state === "Suspended";

const ACTIONS = [
  { verb: "Suspend", action: "suspend", suits: isActive },
  { verb: "Resume", action: "resume", suits: isSuspended },
  { verb: "Cancel", action: "cancel", suits: (job: JobRow) => isActive(job) || isSuspended(job) },
  { verb: "Delete", action: "delete", suits: () => true },
] as const;

/** `onDone` receives the Jobs for which the action failed. */
export function BulkActions({
  jobs,
  onDone,
}: {
  jobs: JobRow[];
  onDone: (failed: JobRow[]) => void;
}) {
  // The dialog keeps its Jobs while the list refreshes.
  const [dialog, setDialog] = useState<Parameters<typeof JobActionDialog>[0] | undefined>(
    undefined,
  );

  async function perform(action: JobAction, targets: JobRow[]) {
    const errors = new Map<JobRow, string>();
    const results: ActionResult[] = [];
    for (const job of targets) {
      await postJobAction(job, action).then(
        (result) => results.push(result),
        (error: Error) => errors.set(job, `${job.name}: ${error.message}`),
      );
    }
    const warnings = summarize(results.flatMap((result) => result.warnings));
    const message = summarize(results.map((result) => result.message).filter(Boolean));
    showResult({ message, warnings: warnings ? [warnings] : [] });
    if (errors.size > 0) {
      const count = `${errors.size} of ${pluralize(targets.length, "Job")}`;
      showToast(`Could not ${action} ${count}.\n${summarize([...errors.values()])}`, "error");
    }
    refreshViews();
    onDone([...errors.keys()]);
  }

  function renderButton({ verb, action, suits }: (typeof ACTIONS)[number]) {
    const targets = jobs.filter(suits);
    const onConfirm = () => perform(action, targets);
    const onClose = () => setDialog(undefined);
    return (
      <Button
        disabledReason={
          targets.length > 0 ? undefined : `No selected Job is in a state to ${action}.`
        }
        onClick={() =>
          verb === "Resume" ? onConfirm() : setDialog({ verb, jobs: targets, onConfirm, onClose })
        }
      >
        {verb}
      </Button>
    );
  }

  return (
    <>
      {jobs.length > 0 && (
        <div class="row bulk-actions" role="group" aria-label="Selected Jobs">
          <b>{pluralize(jobs.length, "Job")}</b>
          {ACTIONS.map(renderButton)}
        </div>
      )}
      {dialog && <JobActionDialog {...dialog} />}
    </>
  );
}
