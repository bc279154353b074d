import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { Async, Card, Facts, StatusIcon, Time, toneOf } from "../components";
import { asText } from "../lib/json";
import { Linked } from "../lib/links";
import { displayReason } from "../lib/reasons";
import { stepUrl } from "../lib/urls";

function Entry({ runId, answer }: { runId: string; answer: Schemas["Answer"] }) {
  const { path, ask, status, reason, at, values } = answer;
  const outcome = displayReason(reason);
  const facts = Object.entries(values).map(([name, value]) => [name, asText(value)]);
  return (
    <li className="inbox-entry inbox-answer" data-tone={toneOf(status)}>
      <StatusIcon status={status} />
      <div>
        <strong>{outcome.charAt(0).toUpperCase() + outcome.slice(1)}</strong>
        <p>
          <Linked text={ask} />
        </p>
        {facts.length > 0 && <Facts items={Object.fromEntries(facts)} />}
        <div className="inbox-meta row wrap muted small">
          <Link className="link" to={stepUrl(runId, path)}>
            {runId}/{path}
          </Link>
          <Time at={at} />
        </div>
      </div>
    </li>
  );
}

/** The answered approvals of a run. They are read again whenever the `waiting` items change. */
export function Answers({ runId, waiting }: { runId: string; waiting: readonly Schemas["InboxItem"][] }) {
  const query = useQuery({
    queryKey: ["answers", runId, waiting.map((item) => `${item.path} ${item.since}`)],
    queryFn: () => unwrap(api.GET("/api/v1/runs/{run_id}/answers", { params: { path: { run_id: runId } } })),
    placeholderData: keepPreviousData,
  });
  return (
    <Async query={query}>
      {({ items }) =>
        items.length > 0 && (
          <Card flush title="Answered">
            <ul className="inbox-entries">
              {items.map((answer) => (
                <Entry key={answer.path} runId={runId} answer={answer} />
              ))}
            </ul>
          </Card>
        )
      }
    </Async>
  );
}
