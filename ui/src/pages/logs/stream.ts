// Reads the log of one attempt, and reads it again if the stream ends before the attempt does.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type ApiError, request, toApiError } from "../../api/client";
import type { Attempt } from "../../api/types";
import { saveFile } from "../../download";
import { withQuery } from "../../router";
import { isActive, nameLogFile } from "./attempts";
import { LOG_LIMITS, LogBuffer } from "./log-buffer";

const RENDER_INTERVAL_MS = 50;
const RECONNECT_DELAY_MS = 1000;
/** How long the previous output stays on screen while a new connection has less of it. */
const CATCH_UP_MS = 3000;

export interface LogStream {
  buffer: LogBuffer;
  status: "loading" | "open" | "ended";
  /** What is missing from the log. */
  notice?: string;
  error?: ApiError;
}

const identify = ({ id, runUid, pod }: Attempt) => ({ attempt: id, run: runUid, pod });

function useTabHidden(): boolean {
  const [hidden, setHidden] = useState(document.hidden);
  useLayoutEffect(() => {
    const update = () => setHidden(document.hidden);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  return hidden;
}

/** The calling component must be keyed by the attempt's ID. */
export function useLogStream(path: string, attempt: Attempt): LogStream {
  const [stream, setStream] = useState<LogStream>({ buffer: new LogBuffer(), status: "loading" });
  const latest = useRef(attempt);
  latest.current = attempt;
  const hidden = useTabHidden();

  useLayoutEffect(() => {
    // All tabs share six connections to the gateway, so hidden ones must not hold any.
    if (hidden || stream.status === "ended") return;
    const controller = new AbortController();
    const { signal } = controller;
    let current = stream;
    let renderTimer: number | undefined;

    function update(changes: Partial<LogStream>) {
      current = { ...current, ...changes };
      renderTimer ??= window.setTimeout(() => {
        renderTimer = undefined;
        if (!signal.aborted) setStream(current);
      }, RENDER_INTERVAL_MS);
    }

    // A log has no offsets to resume from, so each connection fills a new buffer.
    async function read(follow: boolean) {
      const query = { ...identify(attempt), follow, tailLines: LOG_LIMITS.lines };
      const response = await request(withQuery(path, query), { signal });
      update({
        status: "open",
        error: undefined,
        notice: response.headers.get("X-Log-Notice") ?? undefined,
      });
      const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
      const buffer = new LogBuffer();
      buffer.dropped = Number(response.headers.get("X-Log-Skipped-Lines"));
      const show = () => buffer.lines.length > 0 && update({ buffer });
      const catchUpTimer = setTimeout(show, CATCH_UP_MS);
      const deadline = Date.now() + CATCH_UP_MS;
      try {
        for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
          buffer.append(chunk.value);
          if (buffer.total >= current.buffer.total || Date.now() >= deadline) show();
        }
        show();
      } finally {
        clearTimeout(catchUpTimer);
      }
    }

    async function readUntilComplete() {
      while (!signal.aborted) {
        const follow = isActive(latest.current);
        const error = await read(follow).then(() => undefined, toApiError);
        const retry = error?.transient || (follow && error?.status !== 403);
        if (!retry) return update({ status: "ended", error });
        update({ error });
        await new Promise((resolve) => setTimeout(resolve, RECONNECT_DELAY_MS));
      }
    }

    void readUntilComplete();
    return () => controller.abort();
  }, [hidden]);
  return stream;
}

/** Saves the whole log. A plain link would lack the bearer token. */
export async function downloadLog(path: string, attempt: Attempt) {
  const response = await request(withQuery(path, identify(attempt)));
  saveFile(nameLogFile(attempt), await response.blob());
}
