import { useQuery } from "@tanstack/react-query";
import { Download, Maximize2 } from "lucide-react";
import { useState } from "react";
import { api, type Schemas, unwrap } from "../../api/client";
import { Async, Button, Dialog, Json, Message, Notice } from "../../components";
import { formatBytes, formatCount, plural } from "../../lib/format";
import { useRunLocation } from "../location";
import { forRun, resourceUrl } from "../resources";
import { DataTable } from "./DataTable";
import { IMMUTABLE, moreColumns, PreviewItem, sentence } from "./parts";

const FORMATS = { csv: "CSV", parquet: "Parquet" };

interface Source {
  /** The step, or "" for the run's outputs. */
  path?: string;
  /** When the result was produced, which tells it from those of earlier generations. */
  at: number | null;
}

function Preview({ table, path = "", at }: Source & { table: Schemas["ResultTable"] }) {
  const { runId } = useRunLocation();
  const { pointer } = table;
  const [isExpanded, setExpanded] = useState(false);
  const query = useQuery({
    queryKey: ["table", runId, path, at, pointer],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/tables/preview", forRun(runId, { path, pointer }))),
    ...IMMUTABLE,
  });
  return (
    <Async query={query}>
      {(preview) => (
        <>
          <DataTable label={`Rows of ${tableName(table)}`} preview={preview} />
          {isExpanded && (
            <Dialog title={tableName(table)} onClose={() => setExpanded(false)}>
              <div className="preview-expanded">
                <DataTable label={`Rows of ${tableName(table)}`} preview={preview} />
              </div>
            </Dialog>
          )}
          <div className="row wrap">
            <span className="grow muted small">
              {preview.columns.length > 0 &&
                (preview.rows.length < table.rows ? "First " : "") +
                  plural(preview.rows.length, "row") +
                  moreColumns(preview.omitted_columns)}
            </span>
            {preview.columns.length > 0 && (
              <Button small variant="ghost" icon={Maximize2} aria-label="Expand" onClick={() => setExpanded(true)} />
            )}
            {preview.formats.map((format) => (
              <a
                key={format}
                download
                className="button small"
                aria-label={`Download ${tableName(table)} as ${FORMATS[format]}`}
                href={resourceUrl(runId, "tables/download", { path, pointer, format })}
              >
                <Download />
                {FORMATS[format]}
              </a>
            ))}
          </div>
          {preview.note && (
            <p className="muted small">
              <Message text={sentence(preview.note)} />
            </p>
          )}
        </>
      )}
    </Async>
  );
}

const tableName = ({ pointer, type }: Schemas["ResultTable"]) =>
  pointer.slice(1).replaceAll("~1", "/").replaceAll("~0", "~") || type;

/** A result as JSON, or the `note` on why it is omitted, and then the frames and arrays in it. */
export function Result({ value, note, path = "", at }: Source & { value: unknown; note?: string }) {
  const { runId } = useRunLocation();
  const { data, error } = useQuery({
    queryKey: ["tables", runId, path, at],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/tables", forRun(runId, { path }))),
    enabled: !!note || JSON.stringify(value ?? null).includes('"<'), // such strings describe tables and large values
    ...IMMUTABLE,
  });
  const tables = data?.items ?? [];
  return (
    <>
      {tables[0]?.pointer !== "" && (note ? <p className="muted">{note}</p> : <Json value={value} />)}
      {error && <Notice tone="danger">{error.message}</Notice>}
      <ul className="run-list">
        {tables.map((table, index) => (
          <PreviewItem
            key={table.pointer}
            name={tableName(table)}
            startsOpen={index === 0}
            details={
              <span className="muted small numeric truncate" title={`${table.type}: ${table.summary}`}>
                {table.summary} · {formatBytes(table.size)}
              </span>
            }
          >
            <Preview table={table} path={path} at={at} />
          </PreviewItem>
        ))}
      </ul>
      {data && data.total > tables.length && (
        <p className="muted small">
          The first {tables.length} of {formatCount(data.total)} tables
        </p>
      )}
      {data && !data.is_complete && !note && <p className="muted small">Large values are not searched for tables.</p>}
    </>
  );
}
