import { useLayoutEffect, useState } from "preact/hooks";
import { Store } from "../store";
import { actionCount, ApiError, get, toApiError } from "./client";

const DEFAULT_INTERVAL_MS = 1000;
const RETRY_INTERVAL_MS = 1000;
const REQUEST_TIMEOUT_MS = 30_000;
const TIMEOUT = new ApiError(504, { reason: "Timeout", message: "The request timed out." });

/** The errors of views that are showing stale data. The frame displays them as a banner. */
export const outages = new Store<ApiError[]>([]);

/** Both fields are unset while loading, and both are set while the data is stale. */
export interface Polled<T> {
  data?: T;
  error?: ApiError;
}

interface PollOptions {
  /** The pause between a response and the next request. */
  intervalMs?: number;
  /** Returns the previous path's data until the new path responds, which suits filters. */
  keepPrevious?: boolean;
}

/**
 * Fetches `path` repeatedly while the tab is visible, and after every action. Requests never
 * overlap. Data survives transient errors, but not others such as 404. No path means no requests.
 */
export function usePoll<T>(path: string | undefined, options: PollOptions = {}): Polled<T> {
  const { intervalMs = DEFAULT_INTERVAL_MS, keepPrevious = false } = options;
  const [state, setState] = useState<Polled<T> & { path?: string }>({});

  useLayoutEffect(() => {
    if (path === undefined) return;
    let timer: number | undefined;
    let controller: AbortController | undefined;

    const stop = () => {
      clearTimeout(timer);
      controller?.abort();
    };
    const load = async () => {
      stop();
      const attempt = (controller = new AbortController());
      const cancelled = () => attempt.signal.aborted && attempt.signal.reason !== TIMEOUT;
      timer = window.setTimeout(() => attempt.abort(TIMEOUT), REQUEST_TIMEOUT_MS);
      const { data, error }: Polled<T> = await get<T>(path, attempt.signal).then(
        (data) => ({ data }),
        (error) => ({ error: toApiError(error) }),
      );
      if (cancelled()) return;
      setState((old) => ({
        path,
        error,
        data: error?.transient && old.path === path ? old.data : data,
      }));
      clearTimeout(timer);
      timer = window.setTimeout(loadIfVisible, error?.transient ? RETRY_INTERVAL_MS : intervalMs);
    };
    const loadIfVisible = () => {
      if (!document.hidden) void load();
    };

    void load();
    const unsubscribe = actionCount.subscribe(load);
    document.addEventListener("visibilitychange", loadIfVisible);
    return () => {
      stop();
      unsubscribe();
      document.removeEventListener("visibilitychange", loadIfVisible);
    };
  }, [path, intervalMs]);

  const result: Polled<T> = state.path === path || keepPrevious ? state : {};
  const outage = result.data === undefined ? undefined : result.error;
  useLayoutEffect(() => {
    if (!outage) return;
    outages.set([...outages.get(), outage]);
    return () => outages.set(outages.get().filter((other) => other !== outage));
  }, [outage]);
  return result;
}
