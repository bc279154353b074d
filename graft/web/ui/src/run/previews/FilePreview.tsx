import { useQuery } from "@tanstack/react-query";
import { Component, lazy, type ReactNode, Suspense, useState } from "react";
import { api, type Schemas, unwrap } from "../../api/client";
import { Async, Code, Loading } from "../../components";
import { plural } from "../../lib/format";
import { useRunLocation } from "../location";
import { DataTable } from "./DataTable";
import { IMMUTABLE, moreColumns, sentence } from "./parts";

const Markdown = lazy(() => import("./Markdown"));

/** Show `source` if rendering fails, as it does for deeply nested Markdown. */
class SourceOnError extends Component<{ source: string; children: ReactNode }> {
  state = { hasFailed: false };
  static getDerivedStateFromError = () => ({ hasFailed: true });
  render() {
    return this.state.hasFailed ? <Code>{this.props.source}</Code> : this.props.children;
  }
}

function Picture({ name, url }: { name: string; url: string }) {
  const [hasFailed, setFailed] = useState(false);
  if (hasFailed) return <p className="muted small">The browser cannot show this image.</p>;
  return <img className="preview-image" src={url} alt={name} onError={() => setFailed(true)} />;
}

function Content({ name, url, preview }: { name: string; url: string; preview: Schemas["ArtifactPreview"] }) {
  const { kind, text, table, is_truncated } = preview;
  if (kind === "none") return <p className="muted small">{sentence(text)}</p>;
  if (kind === "image") return <Picture name={name} url={url} />;
  if (table)
    return (
      <>
        <DataTable label={`Rows of ${name}`} preview={table} />
        <p className="muted small">
          {is_truncated && "First "}
          {plural(table.rows.length, "row")}
          {moreColumns(table.omitted_columns)}
        </p>
      </>
    );
  return (
    <>
      {kind === "markdown" ? (
        <SourceOnError source={text}>
          <Suspense fallback={<Loading />}>
            <Markdown text={text} />
          </Suspense>
        </SourceOnError>
      ) : (
        <Code>{text}</Code>
      )}
      {is_truncated && <p className="muted small">This is only the beginning of the file.</p>}
    </>
  );
}

/** The preview of an artifact. `url` is its download. */
export function FilePreview({ artifact: { name, sha256 }, url }: { artifact: Schemas["ArtifactView"]; url: string }) {
  const { runId } = useRunLocation();
  const query = useQuery({
    queryKey: ["artifact", runId, sha256, name],
    queryFn: () =>
      unwrap(
        api.GET("/api/v1/runs/{run_id}/artifacts/{sha256}/preview", {
          params: { path: { run_id: runId, sha256 }, query: { name } },
        }),
      ),
    ...IMMUTABLE,
  });
  return <Async query={query}>{(preview) => <Content name={name} url={url} preview={preview} />}</Async>;
}
