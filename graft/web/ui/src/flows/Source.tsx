import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { FileX } from "lucide-react";
import { memo } from "react";
import { useSearchParams } from "react-router";
import { api, unwrap } from "../api/client";
import { Async, Card, CopyButton, Empty } from "../components";
import { formatBytes } from "../lib/format";
import { useQueryParam } from "../lib/search";
import type { Flow } from "./queries";

const MAX_HIGHLIGHTED_CHARS = 100_000;

/** The strings, comments, table headers, decorators and definitions of TOML and Python. */
const TOKEN =
  /("""[^]*?"""|'''[^]*?'''|"(?:\\.|[^"\\\n])*"|'[^'\n]*'|#.*|^\[.*\]$|^@[\w.]+|^(?:async def|def|class) \w+)/m;

function highlight(text: string) {
  const tone = (token: string) => (token.startsWith("#") ? "neutral" : /^["']/.test(token) ? "success" : "active");
  return text.split(TOKEN).map((part, index) =>
    index % 2 ? (
      <span key={index} className="toned" data-tone={tone(part)}>
        {part}
      </span>
    ) : (
      part
    ),
  );
}

const Listing = memo(({ path, text }: { path: string; text: string }) => (
  <div className="source scroll" tabIndex={0}>
    <pre className="muted" aria-hidden>
      {text
        .trimEnd()
        .split("\n")
        .map((_, index) => index + 1)
        .join("\n")}
    </pre>
    <pre>{/\.(toml|py)$/.test(path) && text.length < MAX_HIGHLIGHTED_CHARS ? highlight(text) : text}</pre>
  </div>
));

export function Source({ flow: { name, versions, deployment } }: { flow: Flow }) {
  const [params, setParams] = useSearchParams();
  const [path, setPath] = useQueryParam("path");
  const version = Number(params.get("version")) || deployment?.version;
  const query = useQuery({
    queryKey: ["source", name, version, path],
    placeholderData: keepPreviousData,
    queryFn: () =>
      unwrap(api.GET("/api/v1/flows/{name}/source", { params: { path: { name }, query: { version, path } } })),
  });
  const source = query.data;
  return (
    <Card flush>
      <div className="card-header row">
        <select aria-label="Version" value={version} onChange={(event) => setParams({ version: event.target.value })}>
          {versions.map(({ number }) => (
            <option key={number} value={number}>
              v{number}
            </option>
          ))}
        </select>
        {source && (
          <>
            <select aria-label="File" value={path || source.path} onChange={(event) => setPath(event.target.value)}>
              {source.files.map((file) => (
                <option key={file} value={file}>
                  {file}
                </option>
              ))}
            </select>
            <span className="grow muted small">{formatBytes(source.size)}</span>
            {source.text && <CopyButton text={source.text} />}
          </>
        )}
      </div>
      <Async query={query}>
        {({ path, text }) =>
          text === null ? (
            <Empty icon={FileX} title="This file is binary or too large to show" />
          ) : (
            <Listing path={path} text={text} />
          )
        }
      </Async>
    </Card>
  );
}
