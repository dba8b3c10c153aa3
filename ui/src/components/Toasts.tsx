import type { ActionResult } from "../api/types";
import { Store, useStore } from "../store";
import { Icon } from "./Icon";
import { Notice, type NoticeKind } from "./Notice";

const TOAST_DURATION_MS = 5000;

const toasts = new Store<{ message: string; kind: NoticeKind }[]>([]);
const dismiss = (toast: object) => toasts.set(toasts.get().filter((other) => other !== toast));

/** Shows a message in the corner. Warnings and errors stay until they are dismissed. */
export function showToast(message: string, kind: NoticeKind = "success"): void {
  const toast = { message, kind };
  toasts.set([...toasts.get().filter((other) => other.message !== message), toast]);
  if (kind === "success" || kind === "info") setTimeout(() => dismiss(toast), TOAST_DURATION_MS);
}

/** Shows the message and the warnings of a completed action. */
export function showResult(result: Omit<ActionResult, "created">): void {
  if (result.message) showToast(result.message);
  for (const warning of result.warnings) showToast(warning, "warning");
}

export const showError = (error: Error): void => showToast(error.message, "error");

export function Toasts() {
  return (
    <div class="toasts" aria-live="polite">
      {useStore(toasts).map((toast) => (
        <Notice key={toast.message} kind={toast.kind}>
          {toast.message}
          <button class="button button-quiet" aria-label="Dismiss" onClick={() => dismiss(toast)}>
            <Icon name="cross" />
          </button>
        </Notice>
      ))}
    </div>
  );
}
