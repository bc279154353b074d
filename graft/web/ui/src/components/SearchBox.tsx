import { type LucideIcon, Search } from "lucide-react";
import type { ComponentProps } from "react";

export function SearchBox({ icon: Icon = Search, ...input }: { icon?: LucideIcon } & ComponentProps<"input">) {
  return (
    <div className="search-box">
      <Icon />
      <input type="search" spellCheck={false} autoComplete="off" {...input} />
    </div>
  );
}
