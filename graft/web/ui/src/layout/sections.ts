import { Boxes, Braces, Inbox, LayoutDashboard, ListChecks, Server, Workflow } from "lucide-react";

/** The top-level pages. `g` followed by `key` opens one, and `paths` matches the pages that belong to it. */
export const SECTIONS = [
  { label: "Overview", to: "/", key: "o", icon: LayoutDashboard, paths: /^\/$/ },
  { label: "Flows", to: "/flows", key: "f", icon: Workflow, paths: /^\/flows/ },
  { label: "Runs", to: "/runs", key: "r", icon: ListChecks, paths: /^\/run/ },
  { label: "Inbox", to: "/inbox", key: "i", icon: Inbox, paths: /^\/inbox/ },
  { label: "Apps", to: "/apps", key: "p", icon: Boxes, paths: /^\/apps/, needsApps: true },
  { label: "Cluster", to: "/cluster", key: "c", icon: Server, paths: /^\/cluster/ },
  { label: "API", to: "/reference", key: "a", icon: Braces, paths: /^\/reference/ },
];
