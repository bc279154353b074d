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
