import { FileDown } from "lucide-react";
import type { Schemas } from "../api/client";
import { formatBytes } from "../lib/format";
import { useRunLocation } from "./location";
import { StepLink } from "./parts";
import { resourceUrl } from "./resources";

export function Artifacts({ artifacts }: { artifacts: readonly Schemas["ArtifactView"][] }) {
  const { runId, step } = useRunLocation();
  if (!artifacts.length) return <p className="muted">None</p>;
  return (
    <ul className="run-list">
      {artifacts.map(({ path, name, sha256, size }) => (
        <li key={`${path} ${name}`} className="row">
          <a download className="row grow" href={resourceUrl(runId, `artifacts/${sha256}`, { name })}>
            <FileDown />
            <span className="truncate">{name}</span>
          </a>
          {path !== step && <StepLink path={path} />}
          <span className="muted numeric">{formatBytes(size)}</span>
        </li>
      ))}
    </ul>
  );
}
