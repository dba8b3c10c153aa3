import { useLayoutEffect, useState } from "preact/hooks";
import { Button, Dialog, Icon } from "../components";

const HELP = [
  ["/", "Search"],
  ["j", "Next row"],
  ["k", "Previous row"],
  ["Enter", "Open the selected row"],
  ["Esc", "Close a dialog"],
  ["?", "Show this list"],
];

/** Moves the focus among the elements that a page has marked with `data-row`. */
function focusRow(step: 1 | -1): void {
  const rows = [...document.querySelectorAll<HTMLElement>("[data-row]")];
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  rows[current < 0 ? 0 : current + step]?.focus();
}

/** Handles the global keyboard shortcuts, and renders the button that lists them. */
export function Shortcuts() {
  const [open, setOpen] = useState(false);
  const close = () => setOpen(false);

  useLayoutEffect(() => {
    const actions: Record<string, () => void> = {
      "/": () => document.querySelector<HTMLElement>("input[type=search]")?.focus(),
      j: () => focusRow(1),
      k: () => focusRow(-1),
      "?": () => setOpen(true),
    };
    function handleKey(event: KeyboardEvent) {
      const action = actions[event.key];
      if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
      if (document.activeElement?.closest("input:not([type=checkbox]), textarea, select, dialog"))
        return;
      event.preventDefault();
      action();
    }
    addEventListener("keydown", handleKey);
    return () => removeEventListener("keydown", handleKey);
  }, []);

  return (
    <>
      <Button variant="quiet" label="Keyboard shortcuts" onClick={() => setOpen(true)}>
        <Icon name="keyboard" />
      </Button>
      {open && (
        <Dialog title="Keyboard shortcuts" onClose={close}>
          <dl class="shortcuts">
            {HELP.map(([key, meaning]) => (
              <>
                <dt>
                  <kbd>{key}</kbd>
                </dt>
                <dd>{meaning}</dd>
              </>
            ))}
          </dl>
          <div class="row dialog-buttons">
            <Button onClick={close}>Close</Button>
          </div>
        </Dialog>
      )}
    </>
  );
}
