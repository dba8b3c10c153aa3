import type { QuickJob } from "../../api/types";
import { TextField } from "../../components";

interface QuickFormProps {
  job: QuickJob;
  disabled: boolean;
  onChange: (job: QuickJob) => void;
}

export function QuickForm({ job, disabled, onChange }: QuickFormProps) {
  const bind = (field: keyof QuickJob) => ({
    value: job[field],
    disabled,
    spellcheck: false,
    onInput: (event: { currentTarget: { value: string } }) =>
      onChange({ ...job, [field]: event.currentTarget.value }),
  });
  return (
    <>
      <TextField label="Name" placeholder="Generated if empty" {...bind("name")} />
      <TextField label="Image" {...bind("image")} />
      <div class="field">
        <label class="field">
          Command
          <input
            class="mono"
            placeholder="The image's default"
            aria-describedby="command-hint"
            {...bind("command")}
          />
        </label>
        <p id="command-hint" class="small muted">
          Runs in a shell, once per item. The item's number is <code>$JOB_COMPLETION_INDEX</code>,
          and its input is <code>$PIECEWORK_INPUT</code>.
        </p>
      </div>
      <label class="field">
        Inputs
        <textarea
          class="mono submit-inputs"
          rows={3}
          placeholder="Optional: one item per line"
          {...bind("inputs")}
        />
      </label>
      <div class="submit-pair">
        <label class="field">
          Count
          <input
            type="number"
            min={1}
            {...bind("count")}
            disabled={disabled || !!job.inputs.trim()}
          />
        </label>
        <label class="field">
          Parallelism
          <input type="number" min={1} {...bind("parallelism")} />
        </label>
        <TextField label="CPUs" placeholder="Such as 0.5" {...bind("cpus")} />
        <TextField label="Memory" placeholder="Such as 8Gi" {...bind("memory")} />
        <TextField label="GPUs" placeholder="Such as 1" {...bind("gpus")} />
        <TextField label="Timeout" placeholder="Such as 30m" {...bind("timeout")} />
      </div>
    </>
  );
}
