import { ListFilter } from "lucide-react";
import { useEffect, useRef } from "react";
import { SearchBox } from "../components";
import { useFlows } from "../flows/queries";
import { humanize } from "../lib/format";
import { useQueryParam } from "../lib/search";
import { TimeRange } from "./TimeRange";

const STATUSES = [
  "unfinished",
  "running",
  "waiting",
  "parked",
  "queued",
  "paused",
  "interrupted",
  "succeeded",
  "failed",
  "timed_out",
  "cancelled",
];

function Choice({
  param,
  label,
  options,
  format = String,
}: {
  param: string;
  label: string;
  options: string[];
  format?: (option: string) => string;
}) {
  const [value, setValue] = useQueryParam(param);
  return (
    <select aria-label={label} value={value} onChange={(event) => setValue(event.target.value)}>
      {[...new Set(["", ...options, value])].map((option) => (
        <option key={option} value={option}>
          {option ? format(option) : `Any ${label.toLowerCase()}`}
        </option>
      ))}
    </select>
  );
}

function FlowChoice() {
  return <Choice param="name" label="Flow" options={useFlows({ live: false }).data?.map((flow) => flow.name) ?? []} />;
}

function Order() {
  const [sort, setSort] = useQueryParam("sort");
  return (
    <select aria-label="Sort" value={sort} onChange={(event) => setSort(event.target.value)}>
      {["", "oldest", "longest", "shortest"].map((order) => (
        <option key={order} value={order}>
          {humanize(order || "newest")} first
        </option>
      ))}
    </select>
  );
}

/** The expression filter. It applies on Enter, since a half-typed expression is invalid. */
function Expression() {
  const [where, setWhere] = useQueryParam("where");
  const input = useRef<HTMLInputElement>(null);
  useEffect(() => {
    input.current!.value = where;
  }, [where]);
  return (
    <SearchBox
      ref={input}
      icon={ListFilter}
      className="mono"
      aria-label="Filter expression"
      title="An expression as in `graft runs --where`. Press Enter to apply it."
      placeholder="params.env == 'prod' and took > 60"
      onKeyDown={(event) => event.key === "Enter" && setWhere(event.currentTarget.value)}
      onChange={(event) => !event.target.value && setWhere("")}
    />
  );
}

export function Filters({ byFlow }: { byFlow: boolean }) {
  const [search, setSearch] = useQueryParam("search", { replace: true });
  return (
    <div className="runs-filters row wrap" role="search">
      <SearchBox
        aria-label="Search runs"
        placeholder="Search ids, aliases, params, labels and errors"
        value={search}
        onChange={(event) => setSearch(event.target.value)}
      />
      <Expression />
      {byFlow && <FlowChoice />}
      <Choice param="status" label="Status" options={STATUSES} format={humanize} />
      <Order />
      <TimeRange />
    </div>
  );
}
