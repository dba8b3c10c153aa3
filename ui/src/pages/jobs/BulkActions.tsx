// Applies an action to each selected Job whose state suits it.

import { useState } from "preact/hooks";
import { refreshViews } from "../../api/client";
import type { JobAction, JobRow } from "../../api/types";
import { Button, JobActionDialog, postJobAction, showToast } from "../../components";
import { pluralize } from "../../format";

const MAX_SHOWN_ERRORS = 3;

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
    for (const job of targets) {
      await postJobAction(job, action).then(
        ({ warnings }) => warnings.forEach((warning) => showToast(warning, "warning")),
        (error: Error) => errors.set(job, `${job.name}: ${error.message}`),
      );
    }
    const count = pluralize(targets.length, "Job");
    const details = [...errors.values()].slice(0, MAX_SHOWN_ERRORS).join("\n");
    if (details) showToast(`Could not ${action} ${errors.size} of ${count}.\n${details}`, "error");
    else showToast(`Done for ${count}`);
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
