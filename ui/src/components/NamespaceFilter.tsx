import { useSession } from "../api/session";
import { setQuery, useQuery } from "../router";

/** Edits the URL's `namespace` parameter. Without it, a list covers all namespaces. */
export function NamespaceFilter() {
  const selected = useQuery().get("namespace") ?? "";
  const names = new Set(["", ...useSession().namespaces, selected]);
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
