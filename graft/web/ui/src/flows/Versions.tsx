import { useQuery } from "@tanstack/react-query";
import { Undo2 } from "lucide-react";
import { useState } from "react";
import { Link } from "react-router";
import { api, type Schemas, unwrap } from "../api/client";
import { ActionDialog, Async, Badge, Button, Card, DialogButton, Field, Notice, Table, Time } from "../components";
import { humanize } from "../lib/format";
import { useQueryParam } from "../lib/search";
import { flowUrl } from "../lib/urls";
import { FileDiff } from "./FileDiff";
import type { Flow } from "./queries";

const CHANGE_TONES = { added: "success", removed: "danger", changed: "active" } as const;
const OPEN_DIFFS = 5; // the others load on demand

export const changesUrl = (name: string, version: number, against: number) =>
  `${flowUrl(name)}/versions?version=${version}&against=${against}`;

export function VersionBadge({ deployment }: Pick<Flow, "deployment">) {
  if (deployment?.app) return <Badge>App {deployment.app}</Badge>;
  return <Badge>{deployment ? `v${deployment.version}` : "Not deployed"}</Badge>;
}

interface ChangeProps extends Required<Comparison> {
  change: Schemas["VersionChange"];
  startsOpen: boolean;
}

function Change({ change, startsOpen, ...comparison }: ChangeProps) {
  const [open, setOpen] = useState(startsOpen);
  const isFile = change.subject === "file";
  return (
    <div className="field">
      <div className="row">
        <Badge tone={CHANGE_TONES[change.change]}>{humanize(change.change)}</Badge>
        {change.subject} <strong className="grow truncate">{change.name}</strong>
        {isFile && (
          <Button small variant="ghost" aria-expanded={open} onClick={() => setOpen(!open)}>
            {open ? "Hide diff" : "Show diff"}
          </Button>
        )}
      </div>
      {isFile && open && <FileDiff {...comparison} path={change.name} />}
      {change.fields?.map(({ key: name, old: before, new: after }) => (
        <div key={name} className="diff mono">
          {before && (
            <del data-tone="danger">
              - {name}: {before}
            </del>
          )}
          {after && (
            <ins data-tone="success">
              + {name}: {after}
            </ins>
          )}
        </div>
      ))}
    </div>
  );
}

interface Comparison {
  name: string;
  version: number;
  against?: number;
}

function Changes({ name, version, against }: Comparison) {
  const query = useQuery({
    queryKey: ["changes", name, version, against],
    queryFn: () =>
      unwrap(api.GET("/api/v1/flows/{name}/changes", { params: { path: { name }, query: { version, against } } })),
  });
  return (
    <Async query={query}>
      {({ items, against, warning }) => {
        if (!against) return <p className="muted">There is no earlier version to compare with.</p>;
        if (!items.length) return <p className="muted">No differences from v{against}.</p>;
        const open = items.filter(({ subject }) => subject === "file").slice(0, OPEN_DIFFS);
        return (
          <>
            {warning && <Notice tone="warning">This would stop schedules: {warning}.</Notice>}
            {items.map((change, index) => (
              <Change
                key={`${version} ${against} ${index}`}
                {...{ name, version, against, change }}
                startsOpen={open.includes(change)}
              />
            ))}
          </>
        );
      }}
    </Async>
  );
}

function RollbackButton({ name, version, against = 0 }: Comparison) {
  const verb = version < against ? "Roll back" : "Roll forward";
  const rollBack = (form: FormData) =>
    unwrap(
      api.POST("/api/v1/flows/{name}/rollback", {
        params: { path: { name } },
        body: { version, reason: String(form.get("reason")) },
      }),
    );
  return (
    <DialogButton
      small
      icon={Undo2}
      dialog={(onClose) => (
        <ActionDialog
          title={`${verb} to v${version}?`}
          confirm={verb}
          action={rollBack}
          success={`v${version} is now current`}
          onClose={onClose}
        >
          <p>New runs, schedules and triggers will use v{version}. Active runs keep their version.</p>
          <Changes name={name} version={version} against={against} />
          <Field label="Reason" note="optional">
            <input name="reason" />
          </Field>
        </ActionDialog>
      )}
    >
      {verb}
    </DialogButton>
  );
}

/** Who deployed a version and why, and the same for the rollback that has made it current. */
function Notes({ version, deployment }: Pick<Flow, "deployment"> & { version: Schemas["VersionView"] }) {
  return (
    <>
      {version.note}
      {deployment?.version === version.number && deployment.activated_at !== version.deployed_at && (
        <div>
          Activated <Time at={deployment.activated_at} /> {deployment.note}
        </div>
      )}
    </>
  );
}

export function Versions({ flow: { name, versions, deployment }, current }: { flow: Flow; current: number }) {
  const shown = Number(useQueryParam("version")[0]) || current;
  const [chosen, setChosen] = useQueryParam("against");
  const others = versions.filter(({ number }) => number !== shown);
  const replaced = versions.find(({ number }) => number === shown)?.replaced;
  const against = Number(chosen) || others.find(({ number }) => number === replaced)?.number;
  const picker = others.length > 0 && (
    <label className="row muted">
      Compared with
      <select value={against ?? ""} onChange={(event) => setChosen(event.target.value)}>
        {!against && <option value="">Choose…</option>}
        {others.map(({ number }) => (
          <option key={number} value={number}>
            v{number}
          </option>
        ))}
      </select>
    </label>
  );
  return (
    <>
      <Card title={`Changes in v${shown}`} actions={picker}>
        <Changes name={name} version={shown} against={against} />
      </Card>
      <Card flush>
        <Table
          label="Versions"
          rows={versions}
          rowKey={(version) => version.number}
          columns={[
            {
              title: "Version",
              cell: ({ number }) => (
                <div className="row">
                  <strong>v{number}</strong>
                  {number === current && <Badge tone="success">Current</Badge>}
                </div>
              ),
            },
            { title: "Deployed", className: "wide-only", cell: (version) => <Time at={version.deployed_at} /> },
            { title: "Note", className: "muted wide-only", cell: (version) => <Notes {...{ version, deployment }} /> },
            {
              title: "Actions",
              header: <span className="sr-only">Actions</span>,
              className: "end",
              cell: ({ number }) => (
                <div className="row">
                  {number !== current && <RollbackButton name={name} version={number} against={current} />}
                  <Link className="button small" to={`?version=${number}`} onClick={() => scrollTo(0, 0)}>
                    Changes
                  </Link>
                  <Link className="button small" to={`${flowUrl(name)}/source?version=${number}`}>
                    Source
                  </Link>
                </div>
              ),
            },
          ]}
        />
      </Card>
    </>
  );
}
