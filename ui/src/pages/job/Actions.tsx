// The buttons and dialogs that change a Job. They address it by UID.

import { useState } from "preact/hooks";
import { jobPath, post } from "../../api/client";
import { usePermissions } from "../../api/session";
import type { JobAction, JobRow } from "../../api/types";
import { Button, ConfirmDialog, showError, showResult } from "../../components";
import { jobUrl, navigate, withQuery } from "../../router";

const MAX_PARALLELISM = 2 ** 31 - 1;

async function perform(job: JobRow, action: JobAction, body?: object) {
  const path = withQuery(`${jobPath(job.namespace, job.uid)}/${action}`, { name: job.name });
  const result = await post(path, body);
  showResult(result);
  const [created] = result.created;
  if (created) navigate(jobUrl(created.namespace, created.name));
  if (action === "delete") navigate("/");
}

const hasFailedItems = (job: JobRow) => job.state !== "Complete";

export function Actions({ job, actions }: { job: JobRow; actions: JobAction[] }) {
  const explainDenial = usePermissions(job.namespace);
  const [dialog, setDialog] = useState<JobAction | undefined>(undefined);
  const close = () => setDialog(undefined);
  const start = (action: JobAction) =>
    action === "suspend" || action === "resume"
      ? perform(job, action).catch(showError)
      : setDialog(action);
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
      {dialog === "rerun" && <RerunDialog job={job} onClose={close} />}
      {dialog === "cancel" && (
        <ConfirmDialog
          title={`Cancel ${job.name}?`}
          confirmLabel="Cancel Job"
          danger
          onConfirm={() => perform(job, "cancel")}
          onClose={close}
        >
          <p>Running Pods stop and no more start. A cancelled Job can be rerun, but not resumed.</p>
        </ConfirmDialog>
      )}
      {dialog === "delete" && (
        <ConfirmDialog
          title={`Delete ${job.name}?`}
          confirmLabel="Delete Job"
          danger
          onConfirm={() => perform(job, "delete")}
          onClose={close}
        >
          <p>
            This removes the Job and its Pods from namespace {job.namespace}. If the server keeps a
            history, the results and logs remain there.
          </p>
        </ConfirmDialog>
      )}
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
      <p class="muted">The number of Pods that run at once. Lowering it stops the excess Pods.</p>
    </ConfirmDialog>
  );
}

function RerunDialog({ job, onClose }: ActionDialogProps) {
  const [failedOnly, setFailedOnly] = useState(hasFailedItems(job));
  const [memory, setMemory] = useState("");
  const rerun = () => perform(job, "rerun", { failedOnly, memory: memory.trim() || undefined });
  return (
    <ConfirmDialog
      title={`Rerun ${job.name}`}
      confirmLabel="Rerun"
      onConfirm={rerun}
      onClose={onClose}
    >
      <p>This creates a new Job from the same manifest and inputs.</p>
      {hasFailedItems(job) && (
        <label class="row">
          <input type="checkbox" checked={failedOnly} onChange={() => setFailedOnly(!failedOnly)} />
          Only the items that did not succeed
        </label>
      )}
      <label class="field">
        Memory (optional)
        <input
          placeholder="For example 512Mi or 8Gi"
          value={memory}
          onInput={(event) => setMemory(event.currentTarget.value)}
        />
      </label>
    </ConfirmDialog>
  );
}
