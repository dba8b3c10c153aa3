// What a view shows in place of its data.

import type { ComponentChildren } from "preact";
import type { ApiError } from "../api/client";

export function EmptyState({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty-state">
      <h2>{title}</h2>
      {children}
    </div>
  );
}

const ERROR_TITLES: Record<number, string> = {
  0: "Connection lost",
  403: "You do not have access",
  404: "Not found",
  502: "The server is not responding",
};

/** The error of a polled view that has no data. */
export function ErrorState({ error, children }: { error: ApiError; children?: ComponentChildren }) {
  return (
    <EmptyState title={ERROR_TITLES[error.status] ?? "This view could not be loaded"}>
      <p class="sentence" role="alert">
        {error.message}
      </p>
      {error.transient && error.status !== 0 && <p>Retrying automatically.</p>}
      {children}
    </EmptyState>
  );
}

export function Loading() {
  return (
    <div class="empty-state loading" role="status">
      Loading…
    </div>
  );
}
