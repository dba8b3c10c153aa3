// The buttons and dialogs that change a Job.

import { useState } from "preact/hooks";
import { refreshViews } from "../../api/client";
import { usePermissions } from "../../api/session";
import type { JobAction, JobDetail, JobRow, RerunHint } from "../../api/types";
import {
  Button,
  ConfirmDialog,
  JobActionDialog,
  postJobAction,
  showError,
  showResult,
  TextField,
} from "../../components";
import { jobUrl, navigate } from "../../router";

const MAX_PARALLELISM = 2 ** 31 - 1;

async function perform(job: JobRow, action: JobAction, body?: object) {
  const result = await postJobAction(job, action, body);
  refreshViews();
  showResult(result);
  const [created] = result.created;
  if (created) navigate(jobUrl(created.namespace, created.uid));
  if (action === "delete") navigate("/");
}

const hasFailedItems = (job: JobRow) => job.state !== "Complete";

export function Actions({ detail, isInDoubt }: { detail: JobDetail; isInDoubt: boolean }) {
  const { job, actions, explanation } = detail;
  const explainDenial = usePermissions(job.namespace);
  const [dialog, setDialog] = useState<JobAction | undefined>(undefined);
  const close = () => setDialog(undefined);
  const start = (action: JobAction) =>
    action === "resume" ? perform(job, action).catch(showError) : setDialog(action);
  const renderButton = (action: JobAction, label: string, variant?: "primary" | "danger") =>
    actions.includes(action) && (
      <Button
        variant={variant}
        disabledReason={explainDenial(action)}
        onClick={() => start(action)}
      >
        {label}
      </Button>
    );
  const confirmation = { jobs: [job], onConfirm: () => perform(job, dialog!), onClose: close };

  return (
    <>
      {renderButton("resume", "Resume", "primary") || renderButton("suspend", "Suspend")}
      {renderButton("scale", "Parallelism")}
      {hasFailedItems(job)
        ? renderButton("rerun", "Rerun failed", "primary")
        : renderButton("rerun", "Rerun")}
      {renderButton("cancel", "Cancel", "danger")}
      {renderButton("delete", "Delete", "danger")}
      {dialog === "scale" && <ScaleDialog job={job} onClose={close} />}
      {dialog === "rerun" && (
        <RerunDialog
          job={job}
          hint={explanation.rerun}
          isPartial={hasFailedItems(job) || isInDoubt}
          onClose={close}
        />
      )}
      {dialog === "suspend" && <JobActionDialog verb="Suspend" {...confirmation} />}
      {dialog === "cancel" && <JobActionDialog verb="Cancel" {...confirmation} />}
      {dialog === "delete" && <JobActionDialog verb="Delete" {...confirmation} />}
    </>
  );
}

interface ActionDialogProps {
  job: JobRow;
  onClose: () => void;
}

function ScaleDialog({ job, onClose }: ActionDialogProps) {
  const [value, setValue] = useState(String(job.parallelism ?? 1));
  const scale = () => perform(job, "scale", { parallelism: Number(value) });
  return (
    <ConfirmDialog
      title={`Scale ${job.name}`}
      confirmLabel="Apply"
      onConfirm={scale}
      onClose={onClose}
    >
      <label class="field">
        Parallelism
        <input
          type="number"
          required
          min={0}
          max={MAX_PARALLELISM}
          value={value}
          onInput={(event) => setValue(event.currentTarget.value)}
        />
      </label>
      <p class="muted">
        The number of items that run at once. If you lower it, a command's running items finish, and
        a manifest's excess Pods are stopped.
      </p>
    </ConfirmDialog>
  );
}

interface RerunDialogProps extends ActionDialogProps {
  hint?: RerunHint;
  /** Only some items need to run again. */
  isPartial: boolean;
}

function RerunDialog({ job, hint, isPartial, onClose }: RerunDialogProps) {
  const [failedOnly, setFailedOnly] = useState(isPartial);
  const [stale, setStale] = useState("");
  const [edits, setEdits] = useState<Partial<RerunHint>>({});
  const read = (field: keyof RerunHint) => edits[field] ?? hint?.[field] ?? "";
  const limits = { cpus: read("cpus"), memory: read("memory"), timeout: read("timeout") };
  const rerun = () =>
    perform(job, "rerun", { failedOnly, stale: failedOnly ? stale : "", ...limits });
  const renderField = (field: keyof RerunHint, label: string, example: string) => (
    <TextField
      label={label}
      placeholder={`Unchanged, or for example ${example}`}
      value={limits[field]}
      onInput={(event) => setEdits({ ...edits, [field]: event.currentTarget.value })}
    />
  );
  return (
    <ConfirmDialog
      title={`Rerun ${job.name}`}
      confirmLabel="Rerun"
      onConfirm={rerun}
      onClose={onClose}
    >
      <p>This adds a run to the Job. Its results replace the earlier ones of the same items.</p>
      {isPartial && (
        <label class="row">
          <input type="checkbox" checked={failedOnly} onChange={() => setFailedOnly(!failedOnly)} />
          Only the items that did not succeed
        </label>
      )}
      {failedOnly && (
        <label class="field">
          If other results are stale
          <select value={stale} onChange={(event) => setStale(event.currentTarget.value)}>
            <option value="">Stop and say why</option>
            <option value="rerun">Run those items again</option>
            <option value="keep">Accept their results</option>
          </select>
        </label>
      )}
      {renderField("cpus", "CPUs", "2")}
      {renderField("memory", "Memory", "8Gi")}
      {renderField("timeout", "Timeout", "30m")}
    </ConfirmDialog>
  );
}
