import type { Schemas } from "../../api/client";

/** The first rows of a frame, an array or a CSV file. Names may repeat, so positions are the keys. */
export function DataTable({ label, preview }: { label: string; preview: Schemas["TablePreview"] }) {
  const { columns, rows } = preview;
  const classes = columns.map(({ is_numeric, is_index }) => (is_index ? "muted" : is_numeric ? "end" : undefined));
  if (!columns.length) return null;
  return (
    <div className="preview-frame scroll" tabIndex={0}>
      <table className="preview-table" aria-label={label}>
        <thead>
          <tr>
            {columns.map(({ name, type, is_index }, column) => (
              <th key={column} scope="col" className={classes[column]}>
                <div title={name}>{name || <span className="sr-only">Unnamed</span>}</div>
                <div className="muted" title={type}>
                  {is_index ? `${type} index` : type}
                </div>
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((cells, row) => (
            <tr key={row}>
              {cells.map((cell, column) => (
                <td key={column} className={classes[column]}>
                  {cell === null ? <i className="muted">null</i> : <div title={cell}>{cell}</div>}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
