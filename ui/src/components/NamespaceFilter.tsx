import { useSession } from "../api/session";
import { setQuery, useQuery } from "../router";

/** The namespace of a list, or "" for all. A confined user starts in their own. */
export function useNamespace(): string {
  const { confined, defaultNamespace } = useSession();
  return useQuery().get("namespace") || (confined ? defaultNamespace : "");
}

/** Edits the URL's `namespace` parameter. A `shared` page offers all namespaces to any user. */
export function NamespaceFilter({ selected, shared }: { selected: string; shared?: boolean }) {
  const { confined, namespaces } = useSession();
  const names = new Set([...(confined && !shared ? [] : [""]), ...namespaces, selected]);
  return (
    <select
      aria-label="Namespace"
      value={selected}
      onChange={(event) => setQuery({ namespace: event.currentTarget.value })}
    >
      {[...names].map((name) => (
        <option key={name} value={name}>
          {name || "All namespaces"}
        </option>
      ))}
    </select>
  );
}
