import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { namespacePath } from "./client";
import { usePoll } from "./poll";
import type { Permissions, Session } from "./types";

/** How often the session and the permissions are refreshed. */
export const SESSION_INTERVAL_MS = 15_000;

const NEW_WORK: (keyof Permissions)[] = ["submit", "rerun", "trigger"];

export const SessionContext = createContext<Session | undefined>(undefined);

export function useSession(): Session {
  const session = useContext(SessionContext);
  if (!session) throw new Error("useSession was called outside SessionContext");
  return session;
}

/** Returns why the user cannot perform an action, or undefined if they can. */
export type PermissionCheck = (action: keyof Permissions) => string | undefined;

/** The check's result suits `Button`'s `disabledReason`. The server enforces permissions itself. */
export function usePermissions(namespace: string): PermissionCheck {
  const { mode, user } = useSession();
  const path = mode === "history" ? undefined : `${namespacePath(namespace)}/permissions`;
  const { data, error } = usePoll<Permissions>(path, { intervalMs: SESSION_INTERVAL_MS });
  return (action) => {
    if (mode === "history") return "No server is running, so the history is read-only.";
    if (!data) return error?.message ?? "Checking permissions…";
    if (data[action]) return undefined;
    if (mode === "run" && NEW_WORK.includes(action))
      return "This dashboard ends with its run, so it cannot start other Jobs.";
    return `${user} does not have permission to do this in namespace ${namespace}.`;
  };
}
