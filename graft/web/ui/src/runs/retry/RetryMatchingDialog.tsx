import { type FormEvent, useState } from "react";
import { Async, Button, Dialog, Table } from "../../components";
import { useFlows } from "../../flows/queries";
import { formatCount, humanize, plural } from "../../lib/format";
import { BulkRetryDialog } from "../../run/actions/BulkRetryDialog";
import { readReason, ReasonField } from "../../run/actions/forms";
import { ChangedVariables, VersionChoice } from "../../run/actions/RetryPreview";
import {
  type FailureGroup,
  type Progress,
  type RetryFilter,
  staleRunIds,
  startProgress,
  useMatches,
  useRetryMatching,
  withResult,
} from "./matching";
import "./retry.css";
import { RetryReport } from "./RetryReport";

const MAX_GROUPS = 8;
const MAX_REVIEWED_RUNS = 100;

function Groups({ groups }: { groups: FailureGroup[] }) {
  const others = groups.slice(MAX_GROUPS).reduce((sum, group) => sum + group.count, 0);
  return (
    <div className="retry-matches card">
      <Table
        label="Runs to retry"
        rows={groups.slice(0, MAX_GROUPS)}
        rowKey={(_, index) => index}
        columns={[
          { title: "Flow", cell: (group) => group.name },
          { title: "Error", cell: (group) => group.error_type || humanize(group.status) },
          { title: "Runs", className: "end numeric", cell: (group) => formatCount(group.count) },
        ]}
      />
      {others > 0 && <p className="muted small">and {plural(others, "more run")}</p>}
    </div>
  );
}

/** Return whether all the runs belong to deployed flows outside apps, so that each has a current version. */
function useCanUpgrade(groups: FailureGroup[]) {
  const flows = useFlows({ live: false }).data ?? [];
  const deployed = new Set(flows.filter(({ deployment }) => deployment && !deployment.app).map(({ name }) => name));
  return groups.length > 0 && groups.every((group) => deployed.has(group.name));
}

interface Props {
  filter: RetryFilter;
  onClose: () => void;
}

function Confirmation({ filter, onConfirm, onClose }: Props & { onConfirm: (progress: Progress) => void }) {
  // A cancelled run is never failing, so a filter for those would otherwise select nothing.
  const [unsuccessful, setUnsuccessful] = useState(filter.status === "cancelled");
  const [upgrade, setUpgrade] = useState(false);
  const query = useMatches({ ...filter, unsuccessful });
  const canUpgrade = useCanUpgrade(query.data?.groups ?? []);
  const count = query.data?.count;
  function submit(event: FormEvent<HTMLFormElement>) {
    event.preventDefault();
    const request = {
      ...filter,
      unsuccessful,
      ended_before: query.data!.endedBefore,
      reason: readReason(new FormData(event.currentTarget)),
      version: canUpgrade && upgrade ? 0 : null,
    };
    onConfirm(startProgress(request, count!));
  }
  return (
    <form className="stack" onSubmit={submit}>
      <p>
        Each run is retried once, and keeps the successful steps that were not undone. Runs that fail from now on are
        left alone.
      </p>
      <Async query={query}>
        {({ groups }) =>
          groups.length ? (
            <Groups groups={groups} />
          ) : (
            <p className="muted">No {unsuccessful ? "unsuccessful" : "failing"} run matches.</p>
          )
        }
      </Async>
      <ChangedVariables names={query.data?.changedVariables} />
      <label className="row">
        <input type="checkbox" checked={unsuccessful} onChange={(event) => setUnsuccessful(event.target.checked)} />
        Include cancelled, dismissed, handled and superseded runs
      </label>
      {canUpgrade && (
        <VersionChoice
          upgrade={upgrade}
          onChange={setUpgrade}
          current="The current version"
          own="Each run’s own version"
        />
      )}
      <ReasonField />
      <div className="dialog-footer row">
        <Button onClick={onClose}>Back</Button>
        <Button type="submit" variant="primary" disabled={!count}>
          {count ? `Retry ${plural(count, "run")}` : "Retry"}
        </Button>
      </div>
    </form>
  );
}

/** Count the runs that match a filter, retry them once the user confirms, and report the outcome. */
export function RetryMatchingDialog({ title, filter, onClose }: Props & { title: string }) {
  const { progress, ...retry } = useRetryMatching();
  const [isChoosing, setChoosing] = useState(false);
  // The choice needs each run's plan, so it has the dialog that previews and confirms those.
  if (progress && isChoosing)
    return (
      <BulkRetryDialog
        ids={staleRunIds(progress).slice(0, MAX_REVIEWED_RUNS)}
        onDone={(result) => retry.run(withResult(progress, result))}
        onClose={() => setChoosing(false)}
      />
    );
  return (
    <Dialog title={progress ? title : `${title}?`} onClose={onClose}>
      {progress ? (
        <RetryReport progress={progress} {...retry} onChoose={() => setChoosing(true)} onClose={onClose} />
      ) : (
        <Confirmation filter={filter} onConfirm={retry.run} onClose={onClose} />
      )}
    </Dialog>
  );
}
