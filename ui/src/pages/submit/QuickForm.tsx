import type { QuickJob } from "../../api/types";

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
    onInput: (event: { currentTarget: HTMLInputElement }) =>
      onChange({ ...job, [field]: event.currentTarget.value }),
  });
  return (
    <>
      <label class="field">
        Name
        <input placeholder="Generated if empty" {...bind("name")} />
      </label>
      <label class="field">
        Image
        <input {...bind("image")} />
      </label>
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
          Runs in a shell, once per item. The item's number is <code>$JOB_COMPLETION_INDEX</code>.
        </p>
      </div>
      <div class="submit-pair">
        <label class="field">
          Count
          <input type="number" min={1} {...bind("count")} />
        </label>
        <label class="field">
          Parallelism
          <input type="number" min={1} {...bind("parallelism")} />
        </label>
      </div>
    </>
  );
}
