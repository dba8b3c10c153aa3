import { useLayoutEffect, useRef } from "preact/hooks";
import { token } from "../api/client";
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
  const { data: session, error } = usePoll<Session>(signedIn ? "/session" : undefined, {
    intervalMs: SESSION_INTERVAL_MS,
  });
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
  return (
    <MessagePage title="You are not signed in">
      <p>
        A sign-in link works once, and only while the command that printed it is running. To get a
        new link, run:
      </p>
      <CopyCommand command="piecework ui" />
    </MessagePage>
  );
}
