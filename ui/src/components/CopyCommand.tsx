import { Button } from "./Button";
import { Icon } from "./Icon";
import { showError, showToast } from "./Toasts";

/** A shell command with a button that copies it. */
export function CopyCommand({ command }: { command: string }) {
  const copy = () =>
    navigator.clipboard.writeText(command).then(() => showToast("Copied"), showError);
  return (
    <div class="copy-command">
      <code>{command}</code>
      <Button variant="quiet" label="Copy command" onClick={copy}>
        <Icon name="copy" />
      </Button>
    </div>
  );
}
