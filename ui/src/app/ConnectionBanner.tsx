import { outages } from "../api/poll";
import { useSession } from "../api/session";
import { Notice } from "../components";
import { useStore } from "../store";

/** Explains why the page has stopped updating. */
export function ConnectionBanner() {
  const { mode } = useSession();
  const error = useStore(outages).at(-1);
  if (!error) return null;
  return (
    <div class="connection-banner">
      {mode === "run" && error.status === 0 ? (
        <Notice kind="info">
          <strong>The run has ended.</strong> This is the last data received. Run{" "}
          <code>piecework ui</code> to see the results and logs.
        </Notice>
      ) : (
        <Notice kind="warning">
          <strong>{error.status === 0 ? "Disconnected." : "Reconnecting…"}</strong> This is the last
          data received.
          <p class="sentence small muted">{error.message}</p>
        </Notice>
      )}
    </div>
  );
}
