// Requests to the gateway. Paths are relative to /ui/api.

import { Store } from "../store";
import type { ActionResult, ErrorBody } from "./types";

const TOKEN_KEY = "piecework.token";

/** The bearer token, or null while signed out. */
export const token = new Store(localStorage.getItem(TOKEN_KEY));

/** Why the last link did not sign in, with the gateway's advice. */
export const signInError = new Store<string | undefined>(undefined);

/** Counts completed actions, so that views can refresh at once. */
export const actionCount = new Store(0);
export const refreshViews = () => actionCount.set(actionCount.get() + 1);

export class ApiError extends Error {
  readonly reason: string;
  readonly causes: NonNullable<ErrorBody["causes"]>;

  /** `status` is 0 if the gateway did not respond. */
  constructor(
    readonly status: number,
    body: ErrorBody,
  ) {
    super(body.message);
    this.reason = body.reason;
    this.causes = body.causes ?? [];
  }

  /** Whether the same request may succeed later. */
  get transient(): boolean {
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }
}

/** Converts what a request has thrown. Anything but an error response is a connection failure. */
export function toApiError(error: unknown): ApiError {
  if (error instanceof ApiError) return error;
  return new ApiError(0, {
    reason: "Disconnected",
    message:
      "The command that serves this dashboard is not responding. " +
      "If it has ended, run `piecework ui` and open its link.",
  });
}

/** Sends an authenticated request. Throws an `ApiError` unless the status is a success. */
export async function request(path: string, init: RequestInit = {}): Promise<Response> {
  const sentToken = token.get();
  const headers = new Headers(init.headers);
  if (sentToken) headers.set("Authorization", `Bearer ${sentToken}`);
  const response = await fetch(`/ui/api${path}`, { ...init, headers }).catch((error) => {
    throw toApiError(error);
  });
  if (response.ok) return response;

  if (response.status === 401 && path !== "/login" && token.get() === sentToken) token.set(null);
  const fallback = { reason: "Unknown", message: `${response.status} ${response.statusText}` };
  throw new ApiError(response.status, await response.json().catch(() => fallback));
}

export async function get<T>(path: string, signal?: AbortSignal): Promise<T> {
  return (await request(path, { signal })).json();
}

/** Sends a POST without refreshing the views. */
export async function postQuery<T>(path: string, body: object): Promise<T> {
  const response = await request(path, {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify(body),
  });
  return response.json();
}

export async function post<T = ActionResult>(path: string, body: object = {}): Promise<T> {
  const result = await postQuery<T>(path, body);
  refreshViews();
  return result;
}

export const namespacePath = (namespace: string) => `/namespaces/${encodeURIComponent(namespace)}`;

export const jobPath = (namespace: string, jobRef: string) =>
  `${namespacePath(namespace)}/jobs/${encodeURIComponent(jobRef)}`;

async function redeemCode(): Promise<void> {
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (!code) return;
  history.replaceState(null, "", location.pathname + location.search);
  // A used link is harmless if this browser is signed in. Otherwise the signed-out page explains.
  const login = await post<{ token: string }>("/login", { code }).catch((error: Error) =>
    signInError.set(error.message),
  );
  if (!login) return;
  signInError.set(undefined);
  localStorage.setItem(TOKEN_KEY, login.token);
  token.set(login.token);
}

/** Signs in with the one-time code in the URL, and with links opened later in any tab. */
export function startSignIn(): Promise<void> {
  addEventListener("hashchange", redeemCode);
  addEventListener("storage", (event) => {
    if (event.key === TOKEN_KEY) token.set(event.newValue);
  });
  return redeemCode();
}
