import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type ApiError, toApiError } from "../api/client";
import { Button } from "./Button";
import { Notice } from "./Notice";

interface DialogProps {
  title: string;
  onClose: () => void;
  children: ComponentChildren;
}

/** A modal dialog that is open while it is mounted. The browser traps and restores the focus. */
export function Dialog({ title, onClose, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog
      ref={ref}
      class="dialog"
      aria-label={title}
      onClose={(event) => event.currentTarget.isConnected && onClose()}
    >
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

interface ConfirmDialogProps extends DialogProps {
  confirmLabel: string;
  danger?: boolean;
  /** The dialog closes when this resolves, and shows the error if it rejects. */
  onConfirm: () => Promise<unknown>;
}

/** Asks before an action. The children may include form fields. */
export function ConfirmDialog(props: ConfirmDialogProps) {
  const { title, confirmLabel, danger, onConfirm, onClose, children } = props;
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<ApiError | undefined>(undefined);

  async function submit(event: Event) {
    event.preventDefault();
    setBusy(true);
    await onConfirm().then(onClose, (error) => setError(toApiError(error)));
    setBusy(false);
  }

  return (
    <Dialog title={title} onClose={onClose}>
      <form class="stack" onSubmit={submit}>
        {children}
        {error && <Notice kind="error">{error.message}</Notice>}
        <div class="row dialog-buttons">
          <Button onClick={onClose}>Go back</Button>
          <Button
            type="submit"
            variant={danger ? "danger" : "primary"}
            disabledReason={busy ? "Waiting for the server…" : undefined}
          >
            {confirmLabel}
          </Button>
        </div>
      </form>
    </Dialog>
  );
}
