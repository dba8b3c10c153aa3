import type { Session } from "../api/types";
import { Button, Icon } from "../components";
import { useLocation } from "../router";
import { toggleTheme, useTheme } from "../theme";
import { Shortcuts } from "./Shortcuts";

const SECTIONS = [
  { href: "/", name: "Jobs", needsServer: false },
  { href: "/queue", name: "Queue", needsServer: true },
  { href: "/usage", name: "Usage", needsServer: true },
  { href: "/cronjobs", name: "CronJobs", needsServer: true },
  { href: "/nodes", name: "Nodes", needsServer: true },
  { href: "/submit", name: "Submit", needsServer: true },
];

export function Header({ session }: { session?: Session }) {
  const { pathname } = useLocation();
  const section = pathname.startsWith("/jobs") ? "/" : pathname;
  const otherTheme = useTheme() === "dark" ? "light" : "dark";
  return (
    <header class="app-header">
      <a class="app-brand" href="/">
        <img src="/icon.svg" alt="" width={16} height={16} />
        piecework
      </a>
      {session && (
        <nav aria-label="Main">
          {SECTIONS.filter(({ needsServer }) => !needsServer || session.mode !== "history").map(
            ({ href, name }) => (
              <a href={href} aria-current={href === section ? "page" : undefined}>
                {name}
              </a>
            ),
          )}
        </nav>
      )}
      <div class="app-session small muted">
        {session && (
          <span title={`${session.server}, version ${session.version}`}>
            {describeSession(session)}
          </span>
        )}
      </div>
      <Shortcuts />
      <Button variant="quiet" label={`Switch to ${otherTheme} theme`} onClick={toggleTheme}>
        <Icon name="theme" />
      </Button>
    </header>
  );
}

function describeSession({ mode, user, server }: Session): string {
  if (mode === "history") return "History · read-only";
  return `${user} · ${server}`;
}
