import { Keyboard } from "lucide-react";
import { useRef, useState } from "react";
import { useNavigate } from "react-router";
import { Button, Dialog, Facts } from "../components";
import { useKeys } from "../lib/keyboard";
import { SECTIONS } from "./sections";

const HELP = [
  ["Jump to a flow, app or run", "Ctrl+K"],
  ["Search this page", "/"],
  ["Next row", "j"],
  ["Previous row", "k"],
  ["Select the row", "x"],
  ...SECTIONS.map(({ label, key }) => [`Go to ${label}`, `g ${key}`]),
  ["Show this list", "?"],
];

function focusRow(offset: number) {
  const rows = [...document.querySelectorAll("[data-row]:has(a)")];
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  rows[Math.max(0, current + offset)]?.querySelector("a")?.focus();
}

/** The global keyboard shortcuts, and the button that lists them. */
export function Shortcuts() {
  const [open, setOpen] = useState(false);
  const previousKey = useRef("");
  const navigate = useNavigate();
  const actions: Record<string, () => unknown> = {
    "?": () => setOpen(true),
    "/": () => document.querySelector<HTMLElement>("main [type=search]")?.focus(),
    j: () => focusRow(1),
    k: () => focusRow(-1),
    x: () => document.querySelector<HTMLElement>("[data-row]:focus-within [type=checkbox]")?.click(),
    ...Object.fromEntries(SECTIONS.map(({ key, to }) => [`g ${key}`, () => navigate(to)])),
  };
  useKeys((event) => {
    const action = actions[`${previousKey.current} ${event.key}`] ?? actions[event.key];
    previousKey.current = event.key;
    if (action) {
      event.preventDefault();
      action();
    }
  });
  return (
    <>
      <Button
        small
        variant="ghost"
        className="wide-only"
        icon={Keyboard}
        aria-label="Keyboard shortcuts"
        onClick={() => setOpen(true)}
      />
      {open && (
        <Dialog title="Keyboard shortcuts" onClose={() => setOpen(false)}>
          <Facts items={Object.fromEntries(HELP.map(([label, keys]) => [label, <kbd key={keys}>{keys}</kbd>]))} />
        </Dialog>
      )}
    </>
  );
}
