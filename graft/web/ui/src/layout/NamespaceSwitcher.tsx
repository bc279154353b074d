import { useSession } from "../api/session";
import { namespaceUrl } from "../lib/urls";

/** A menu for users with several namespaces. Switching loads a new page, so no cached data carries over. */
export function NamespaceSwitcher() {
  const session = useSession().data;
  const names = session ? [...new Set([...session.namespaces, session.namespace])] : [];
  if (names.every((name) => name === "default")) return null;
  return (
    <select
      className="namespace"
      aria-label="Namespace"
      title="Namespace"
      value={session?.namespace}
      onChange={(event) => location.assign(`${namespaceUrl(event.target.value)}/`)}
    >
      {names.map((name) => (
        <option key={name}>{name}</option>
      ))}
    </select>
  );
}
