import { ListFilter, Users } from "lucide-react";
import { type ReactNode, useEffect, useRef, useState } from "react";
import { useNamedQueues } from "../apps/queries";
import { SearchBox } from "../components";
import { useFlows } from "../flows/queries";
import { humanize } from "../lib/format";
import { useQueryParam } from "../lib/search";
import { useErrorTypes, useLatestTenants } from "./queries";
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
  isOptional = false,
}: {
  param: string;
  label: string;
  options: string[];
  format?: (option: string) => string;
  /** Hide the control while there is nothing to choose. */
  isOptional?: boolean;
}) {
  const [value, setValue] = useQueryParam(param);
  if (isOptional && !options.length && !value) return null;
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

function QueueChoice() {
  const names = useNamedQueues({ live: false }).map((queue) => queue.name);
  return <Choice isOptional param="queue" label="Queue" options={names.toSorted()} />;
}

function TenantFilter({ tenants }: { tenants: string[] }) {
  const [tenant, setTenant] = useQueryParam("tenant", { replace: true });
  // Once shown, it stays while the user clears it or a search finds nothing.
  const [isShown, setIsShown] = useState(false);
  // A partial name matches no run, so the suggestions also come from an unfiltered list.
  const suggestions = useLatestTenants(isShown);
  if (!isShown && (tenants.length || tenant)) setIsShown(true);
  return (
    isShown && (
      <>
        <SearchBox
          list="tenants"
          title="The exact name of a tenant"
          icon={Users}
          aria-label="Tenant"
          placeholder="Any tenant"
          value={tenant}
          onChange={(event) => setTenant(event.target.value)}
        />
        <datalist id="tenants">
          {[...new Set([...suggestions, ...tenants])].map((name) => (
            <option key={name} value={name} />
          ))}
        </datalist>
      </>
    )
  );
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

interface Props {
  /** The flow whose page this is, if any. */
  flow?: string;
  /** The error types of the listed runs. */
  errorTypes: string[];
  tenants: string[];
  action: ReactNode;
}

export function Filters({ flow, errorTypes, tenants, action }: Props) {
  const failingTypes = useErrorTypes(flow);
  const [search, setSearch] = useQueryParam("search", { replace: true });
  return (
    <div className="runs-filters stack" role="search">
      <div className="row wrap">
        <SearchBox
          aria-label="Search runs"
          placeholder="Search ids, aliases, params, labels and errors"
          value={search}
          onChange={(event) => setSearch(event.target.value)}
        />
        <Expression />
        {action}
      </div>
      <div className="row wrap">
        {!flow && <FlowChoice />}
        {!flow && <QueueChoice />}
        <TenantFilter tenants={tenants} />
        <Choice param="status" label="Status" options={STATUSES} format={humanize} />
        <Choice
          isOptional
          param="error_type"
          label="Error type"
          options={[...errorTypes, ...failingTypes].filter(Boolean).toSorted()}
        />
        <Order />
        <TimeRange />
      </div>
    </div>
  );
}
