/** Search and paging for lists that can be too long to load: map items, events and log matches. */

import { ChevronLeft, ChevronRight } from "lucide-react";
import { useState } from "react";
import { Button, SearchBox } from "../components";

export function SearchInput({
  label,
  value,
  onChange,
}: {
  label: string;
  value: string;
  onChange: (value: string) => void;
}) {
  return (
    <SearchBox
      aria-label={label}
      placeholder={label}
      maxLength={200}
      value={value}
      onChange={(event) => onChange(event.target.value)}
    />
  );
}

/** Track the cursors that lead to the current page. Changing the filters returns to the first page. */
export function usePaging(filters: unknown) {
  const key = JSON.stringify(filters);
  const [state, setState] = useState({ key, cursors: [] as string[] });
  const cursors = state.key === key ? state.cursors : [];
  return { cursors, cursor: cursors.at(-1), setCursors: (next: string[]) => setState({ key, cursors: next }) };
}

export function Pager({
  paging: { cursors, cursor, setCursors },
  next,
}: {
  paging: ReturnType<typeof usePaging>;
  next: string | null;
}) {
  if (!cursors.length && !next) return null;
  return (
    <div className="run-pager row">
      <span className="grow muted small">Page {cursors.length + 1}</span>
      <Button
        small
        icon={ChevronLeft}
        aria-label="Previous page"
        disabled={!cursors.length}
        onClick={() => setCursors(cursors.slice(0, -1))}
      />
      <Button
        small
        icon={ChevronRight}
        aria-label="Next page"
        disabled={!next}
        onClick={() => next && next !== cursor && setCursors([...cursors, next])}
      />
    </div>
  );
}
