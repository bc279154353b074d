import { Download } from "lucide-react";
import type { Schemas } from "../api/client";
import { formatBytes } from "../lib/format";
import { useRunLocation } from "./location";
import { StepLink } from "./parts";
import { FilePreview } from "./previews/FilePreview";
import { PreviewItem } from "./previews/parts";
import { resourceUrl } from "./resources";

interface Props {
  artifacts: readonly Schemas["ArtifactView"][];
  /** The number of previews that are open at first. */
  opened?: number;
}

export function Artifacts({ artifacts, opened = 0 }: Props) {
  const { runId, step } = useRunLocation();
  if (!artifacts.length) return <p className="muted">None</p>;
  return (
    <ul className="run-list">
      {artifacts.map((artifact, index) => {
        const { path, name, sha256, size } = artifact;
        const url = resourceUrl(runId, `artifacts/${sha256}`, { name });
        const details = (
          <>
            {path !== step && <StepLink path={path} />}
            <span className="muted small numeric">{formatBytes(size)}</span>
            <a download className="button small ghost icon" title={`Download ${name}`} href={url}>
              <Download />
            </a>
          </>
        );
        return (
          <PreviewItem key={`${path} ${name} ${sha256}`} name={name} details={details} startsOpen={index < opened}>
            <FilePreview artifact={artifact} url={url} />
          </PreviewItem>
        );
      })}
    </ul>
  );
}
