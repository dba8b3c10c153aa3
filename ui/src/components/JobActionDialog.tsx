import { jobPath, postQuery } from "../api/client";
import type { ActionResult, JobAction, JobRow } from "../api/types";
import { pluralize } from "../format";
import { ConfirmDialog } from "./Dialog";

const MAX_NAMES = 10;

const EFFECTS = {
  Suspend: "Running items stop, and start from the beginning after a resume.",
  Cancel: "Running items stop and no more start. A cancelled Job can be rerun, but not resumed.",
  Delete: "Running items stop, and reruns are deleted too. A history keeps the results and logs.",
};

/** The gateway acts on the Job's newest run, even a later one. The caller refreshes the views. */
export function postJobAction(job: JobRow, action: JobAction, body: object = {}) {
  return postQuery<ActionResult>(`${jobPath(job.namespace, job.uid)}/${action}`, body);
}

interface JobActionDialogProps {
  verb: keyof typeof EFFECTS;
  jobs: JobRow[];
  onConfirm: () => Promise<unknown>;
  onClose: () => void;
}

/** Asks before an action that stops running work. */
export function JobActionDialog({ verb, jobs, ...handlers }: JobActionDialogProps) {
  const only = jobs.length === 1 ? jobs[0] : undefined;
  const count = pluralize(jobs.length, "Job");
  const names = jobs.slice(0, MAX_NAMES).map((job) => `${job.namespace}/${job.name}`);
  return (
    <ConfirmDialog
      title={`${verb} ${only?.name ?? count}?`}
      confirmLabel={`${verb} ${only ? "Job" : count}`}
      danger
      {...handlers}
    >
      <p>{EFFECTS[verb]}</p>
      <p class="muted">
        {names.join(", ")}
        {jobs.length > MAX_NAMES && ` and ${jobs.length - MAX_NAMES} more`}
      </p>
    </ConfirmDialog>
  );
}
