import type { Key, ReactNode } from "react";

export interface Column<T> {
  title: string;
  /** A replacement for the title in the header row. */
  header?: ReactNode;
  className?: string;
  cell: (row: T) => ReactNode;
}

interface Props<T> {
  label: string;
  rows: readonly T[];
  rowKey: (row: T, index: number) => Key;
  columns: (Column<T> | false)[];
  empty?: ReactNode;
}

export function Table<T>({ label, rows, rowKey, columns, empty }: Props<T>) {
  if (!rows.length && empty) return empty;
  const shown = columns.filter((column) => column !== false);
  return (
    <div className="scroll" tabIndex={0}>
      <table className="table" aria-label={label}>
        <thead>
          <tr>
            {shown.map(({ title, header, className }) => (
              <th key={title} scope="col" className={className}>
                {header ?? title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, index) => (
            <tr key={rowKey(row, index)} data-row>
              {shown.map(({ title, cell, className }) => (
                <td key={title} className={className}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
