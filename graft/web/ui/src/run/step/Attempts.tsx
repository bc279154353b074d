import { Fragment } from "react";
import type { Schemas } from "../../api/client";
import { Duration, Reason, StatusIcon } from "../../components";
import { ClockTime } from "../parts";

type Detail = Schemas["StepDetail"];

/** Return the causes of a step's status, without the retries, which led to its attempts and not to their outcome. */
export const causesOfStatus = ({ causes, attempts, error }: Detail) =>
  causes.filter(({ code }) => code !== "retry" && !(code === "generation" && (error || attempts.length)));

export function Attempts({ detail: { attempts, step } }: { detail: Detail }) {
  return (
    <ol className="run-list">
      {attempts.map(({ number, restart, outcome, member, reason, started_at, ended_at }, index) => (
        <Fragment key={index}>
          {restart && (
            <li className="run-restart muted small">
              Then <Reason text={restart} />
            </li>
          )}
          <li>
            <div className="row">
              <StatusIcon status={outcome || step.status} />
              <strong>Attempt {number}</strong>
              {!restart && number <= (attempts[index - 1]?.number ?? 0) && <span className="muted">repeated</span>}
              <span className="grow truncate muted">{member && `on ${member}`}</span>
              <ClockTime at={started_at} />
              {!!ended_at && <Duration start={started_at} end={ended_at} />}
            </div>
            {reason && (
              <p className="muted small">
                <Reason text={reason} />
              </p>
            )}
          </li>
        </Fragment>
      ))}
    </ol>
  );
}
