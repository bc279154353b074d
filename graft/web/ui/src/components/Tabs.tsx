import type { KeyboardEvent, ReactNode } from "react";
import { Badge } from "./Status";

interface Props<T> {
  label: string;
  tabs: readonly { id: T; label: ReactNode; count?: number }[];
  value: T;
  onChange: (id: T) => void;
}

/** Scroll a narrow tab list sideways to its selected tab. */
function reveal(tab: HTMLElement | null) {
  const list = tab?.parentElement;
  if (list) list.scrollLeft += Math.max(0, tab.getBoundingClientRect().right - list.getBoundingClientRect().right);
}

export function Tabs<T extends string>({ label, tabs, value, onChange }: Props<T>) {
  function move(event: KeyboardEvent, index: number) {
    const target = { ArrowLeft: index - 1, ArrowRight: (index + 1) % tabs.length, Home: 0, End: -1 }[event.key];
    if (target === undefined) return;
    event.preventDefault();
    const button = [...event.currentTarget.parentElement!.querySelectorAll("button")].at(target);
    button?.focus();
    button?.click();
  }
  return (
    <div className="tabs" role="tablist" aria-label={label}>
      {tabs.map((tab, index) => (
        <button
          key={tab.id}
          ref={tab.id === value ? reveal : undefined}
          type="button"
          role="tab"
          aria-selected={tab.id === value}
          tabIndex={tab.id === value ? 0 : -1}
          onClick={() => onChange(tab.id)}
          onKeyDown={(event) => move(event, index)}
        >
          {tab.label}
          {!!tab.count && <Badge>{tab.count}</Badge>}
        </button>
      ))}
    </div>
  );
}
