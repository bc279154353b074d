import { useEffect, useEffectEvent } from "react";

const TEXT_ENTRY = "input:not([type=checkbox]), textarea, select";

/** Call `handler` for unmodified keys, unless the user is typing or a dialog is open. */
export function useKeys(handler: (event: KeyboardEvent) => void) {
  const onKey = useEffectEvent((event: KeyboardEvent) => {
    const typing = event.target instanceof Element && event.target.matches(TEXT_ENTRY);
    const modified = event.ctrlKey || event.metaKey || event.altKey;
    if (!typing && !modified && !event.defaultPrevented && !document.querySelector("dialog[open]")) handler(event);
  });
  useEffect(() => {
    const listener = (event: KeyboardEvent) => onKey(event);
    document.addEventListener("keydown", listener);
    return () => document.removeEventListener("keydown", listener);
  }, []);
}
