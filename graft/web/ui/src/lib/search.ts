import { useEffect, useState } from "react";
import { useSearchParams } from "react-router";

/** Return a query parameter and its setter. Filters live in the URL so that links and the Back button keep them. */
export function useQueryParam(name: string, { replace = false } = {}) {
  const [params, setParams] = useSearchParams();
  function set(value: string) {
    const next = new URLSearchParams(location.search);
    if (value) next.set(name, value);
    else next.delete(name);
    next.delete("cursor"); // it belongs to the previous filter
    setParams(next, { replace });
  }
  return [params.get(name) ?? "", set] as const;
}

/** Return `text` once the user has stopped typing. */
export function useDebounced(text: string) {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), 200);
    return () => clearTimeout(timer);
  }, [text]);
  return settled;
}

/** Keep the cursors that lead to the current page in the URL. Setting a filter removes them. */
export function useUrlPaging() {
  const [params, setParams] = useSearchParams();
  const cursors = params.getAll("cursor");
  function setCursors(next: string[]) {
    setParams([
      ...[...params].filter(([key]) => key !== "cursor"),
      ...next.map((cursor): [string, string] => ["cursor", cursor]),
    ]);
    scrollTo(0, 0);
  }
  return { cursors, cursor: cursors.at(-1), setCursors };
}
