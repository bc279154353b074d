import "./previews.css";

import { ChevronDown, ChevronRight } from "lucide-react";
import { type ReactNode, useState } from "react";
import { plural } from "../../lib/format";

/** Options for a query whose key identifies its content. */
export const IMMUTABLE = { staleTime: Infinity };

interface ItemProps {
  name: string;
  /** What follows the name in its row. */
  details: ReactNode;
  startsOpen: boolean;
  children: ReactNode;
}

/** A list item with a preview, which is loaded only while the item is open. */
export function PreviewItem({ name, details, startsOpen, children }: ItemProps) {
  const [isOpen, setOpen] = useState(startsOpen);
  return (
    <li className="preview-item stack">
      <div className="row wrap">
        <button type="button" className="row grow" title={name} aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          {isOpen ? <ChevronDown /> : <ChevronRight />}
          <span className="truncate">{name}</span>
        </button>
        {details}
      </div>
      {isOpen && children}
    </li>
  );
}

/** Turn a note from the server into a sentence. */
export const sentence = (note: string) => `${note.charAt(0).toUpperCase()}${note.slice(1)}.`;

export const moreColumns = (count: number) => (count ? `, without the last ${plural(count, "column")}` : "");
