import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { SearchX } from "lucide-react";
import { useState } from "react";
import { Link } from "react-router";
import { api, unwrap } from "../../api/client";
import { Async, Empty, shownStatus, StatusIcon } from "../../components";
import { useDebounced } from "../../lib/search";
import { formatCount, humanize } from "../../lib/format";
import { useRunLocation } from "../location";
import { Pager, SearchInput, usePaging } from "../paging";
import { StepDuration, sum } from "../parts";
import { forRun, keyAt, type Step } from "../resources";

function Item({ item }: { item: Step }) {
  const { href, scope } = useRunLocation();
  return (
    <li data-row>
      <Link className="row" to={href({ step: item.path, scope: item.shape === "scope" ? item.path : scope })}>
        <StatusIcon status={shownStatus(item)} />
        <strong>{item.name}</strong>
        <span className="grow truncate muted" title={item.label}>
          {item.label}
        </span>
        <span className="muted small">
          <StepDuration step={item} />
        </span>
      </Link>
    </li>
  );
}

/** The items of a map or the iterations of a loop, a page at a time. */
export function Items({ step }: { step: Step }) {
  const { runId, at } = useRunLocation();
  const [text, setText] = useState("");
  const [status, setStatus] = useState("");
  const filters = { path: step.path, search: useDebounced(text), status, at };
  const paging = usePaging(filters);
  const request = { ...filters, cursor: paging.cursor, limit: 50 };
  const query = useQuery({
    queryKey: keyAt(runId, at, "items", request),
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/items", forRun(runId, request))),
    placeholderData: keepPreviousData,
  });
  const counts: Record<string, number> = { ...(status && { [status]: 0 }), ...(query.data ?? step).counts };
  return (
    <>
      <div className="run-toolbar row">
        <SearchInput label="Search items" value={text} onChange={setText} />
        <select aria-label="Item status" value={status} onChange={(event) => setStatus(event.target.value)}>
          <option value="">All ({formatCount(sum(counts))})</option>
          {Object.keys(counts)
            .toSorted()
            .map((name) => (
              <option key={name} value={name}>
                {humanize(name)} ({formatCount(counts[name]!)})
              </option>
            ))}
        </select>
      </div>
      <Async query={query}>
        {({ items, next_cursor }) => (
          <>
            <div key={paging.cursor} className="scroll">
              <ul className="step-items">
                {items.map((item) => (
                  <Item key={item.path} item={item} />
                ))}
              </ul>
              {!items.length && <Empty icon={SearchX} title={text || status ? "No matching items" : "No items"} />}
            </div>
            <Pager paging={paging} next={next_cursor} />
          </>
        )}
      </Async>
    </>
  );
}
