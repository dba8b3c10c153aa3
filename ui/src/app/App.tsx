import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { signInError, token } from "../api/client";
import { usePoll } from "../api/poll";
import { SESSION_INTERVAL_MS, SessionContext } from "../api/session";
import type { Session } from "../api/types";
import { CopyCommand, ErrorState, Loading, Toasts } from "../components";
import { useLocation } from "../router";
import { useStore } from "../store";
import { ConnectionBanner } from "./ConnectionBanner";
import { Header } from "./Header";
import { MessagePage } from "./MessagePage";
import { Routes } from "./Routes";
import "./app.css";

export function App() {
  const signedIn = useStore(token) !== null;
  // The gateway leaves the history as soon as a server runs.
  const [awaitsServer, setAwaitsServer] = useState(false);
  const { data: session, error } = usePoll<Session>(signedIn ? "/session" : undefined, {
    intervalMs: awaitsServer ? undefined : SESSION_INTERVAL_MS,
  });
  useLayoutEffect(() => setAwaitsServer(session?.mode === "history"), [session?.mode]);
  const { pathname } = useLocation();
  const main = useRef<HTMLElement>(null);
  const previousPath = useRef(pathname);

  // Keyboard and screen reader users continue at the start of the new page.
  useLayoutEffect(() => {
    if (previousPath.current === pathname) return;
    previousPath.current = pathname;
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [pathname]);

  function renderContent() {
    if (!signedIn) return <SignedOut />;
    if (!session)
      return error ? (
        <>
          <h1 class="visually-hidden">piecework</h1>
          <ErrorState error={error} />
        </>
      ) : (
        <Loading />
      );
    return (
      <SessionContext.Provider value={session}>
        <ConnectionBanner />
        <Routes key={pathname} pathname={pathname} />
      </SessionContext.Provider>
    );
  }

  return (
    <>
      <a class="button skip-link" href="#main">
        Skip to content
      </a>
      <Header session={session} />
      <main id="main" class="stack" ref={main} tabIndex={-1}>
        {renderContent()}
      </main>
      <Toasts />
    </>
  );
}

function SignedOut() {
  const error = useStore(signInError);
  return (
    <MessagePage title="You are not signed in">
      {error && <p class="sentence">{error}.</p>}
      <p>
        A sign-in link works once, and only while the command that printed it is running. If that
        has ended, run:
      </p>
      <CopyCommand command="piecework ui" />
    </MessagePage>
  );
}
