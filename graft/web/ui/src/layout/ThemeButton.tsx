import { SunMoon } from "lucide-react";
import { Button } from "../components";

const STORAGE_KEY = "graft.theme";
const { dataset } = document.documentElement;

dataset.theme = localStorage.getItem(STORAGE_KEY) ?? "system";

/** Switch between the system's theme and its opposite. */
function toggleTheme() {
  const opposite = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  dataset.theme = dataset.theme === opposite ? "system" : opposite;
  localStorage.setItem(STORAGE_KEY, dataset.theme);
}

export function ThemeButton() {
  return <Button small variant="ghost" icon={SunMoon} aria-label="Switch theme" onClick={toggleTheme} />;
}
