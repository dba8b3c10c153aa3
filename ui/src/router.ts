// Routing with the History API. Links are ordinary <a href> elements.

import { useLayoutEffect } from "preact/hooks";
import type { JobRow } from "./api/types";
import { Store, useStore } from "./store";

export type Query = Record<string, string | number | boolean | undefined>;

const current = new Store(new URL(location.href));
const readLocation = () => current.set(new URL(location.href));

export const useLocation = (): URL => useStore(current);
export const useQuery = (): URLSearchParams => useLocation().searchParams;

/** Appends the parameters that are neither undefined nor empty. */
export function withQuery(path: string, query: Query): string {
  const params = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined && value !== "") params.set(name, String(value));
  }
  return params.size > 0 ? `${path}?${params}` : path;
}

export function navigate(url: string): void {
  history.pushState(null, "", url);
  readLocation();
}

/** Like `navigate`, without adding a history entry. */
export function redirect(url: string): void {
  history.replaceState(null, "", url);
  readLocation();
}

/** Changes or removes parameters of the current URL without adding a history entry. */
export function setQuery(changes: Query): void {
  const query = { ...Object.fromEntries(current.get().searchParams), ...changes };
  redirect(withQuery(location.pathname, query));
}

/** The page of the Job with the given name or UID. */
export function jobUrl(namespace: string, jobRef: string): string {
  return `/jobs/${encodeURIComponent(namespace)}/${encodeURIComponent(jobRef)}`;
}

export function useTitle(title: string): void {
  useLayoutEffect(() => {
    document.title = `${title} · piecework`;
  }, [title]);
}

export function startRouter(): void {
  addEventListener("popstate", readLocation);
  addEventListener("click", (event) => {
    const modified = event.metaKey || event.ctrlKey || event.shiftKey || event.altKey;
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    const href = link?.getAttribute("href");
    if (modified || event.defaultPrevented || !href?.startsWith("/")) return;
    if (link?.matches("[download], [target]")) return;
    event.preventDefault();
    navigate(href);
  });
}

/** The page of a listed Job. A name could mean a later Job, or that of another directory. */
export const jobRowUrl = (job: JobRow) => jobUrl(job.namespace, job.uid);
