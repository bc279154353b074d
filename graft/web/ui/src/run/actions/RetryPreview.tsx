/** The parts that the dialogs for one retry and for several share. */

import type { ReactNode } from "react";
import type { Schemas } from "../../api/client";
import { Message, Notice, type Tone } from "../../components";
import { formatCount } from "../../lib/format";
import "./actions.css";

export type Preview = Schemas["RetryPreview"];

/** Once the retry has started there is nothing to preview, so a preview is never refetched. */
export const ONCE = { staleTime: "static", gcTime: 0 } as const;

/** Return whether a plain retry ignores the current version. That of an app's run moves to the current release. */
export const canUpgrade = (preview: Preview) =>
  preview.current_version !== null && preview.current_version !== preview.version;

/** A run of no stored version may have been started from a file on purpose, so it is not upgraded by default. */
export const upgradesByDefault = (preview: Preview) => preview.run_version !== null;

export function Paths({
  title,
  tone,
  paths,
  count,
}: {
  title: string;
  tone: Tone;
  paths: readonly string[];
  count: number;
}) {
  if (!count) return null;
  return (
    <div className="field">
      <h3>
        {title} <span className="muted">{formatCount(count)}</span>
      </h3>
      <ul className="retry-paths row wrap scroll" aria-label={title} data-tone={tone} tabIndex={0}>
        {paths.map((path) => (
          <li key={path} className="mono">
            {path}
          </li>
        ))}
        {count > paths.length && <li className="small">and {formatCount(count - paths.length)} more</li>}
      </ul>
    </div>
  );
}

export function ChangedVariables({ names }: { names?: readonly string[] }) {
  if (!names?.length) return null;
  return (
    <Notice tone="warning">
      <strong>The environment has changed.</strong> The remaining steps would use that of the process that serves this
      page, which differs in <span className="mono">{names.join(", ")}</span>.
    </Notice>
  );
}

export function RetryEffects({ preview }: { preview: Preview }) {
  return (
    <>
      <ChangedVariables names={preview.changed_variables} />
      <Paths title="Will run" tone="active" paths={preview.rerun} count={preview.rerun_count} />
      {preview.open_ended.length > 0 && (
        <p className="muted">
          Further steps are known only once these run: <span className="mono">{preview.open_ended.join(", ")}</span>
        </p>
      )}
      <Paths title="Runs retried with it" tone="active" paths={preview.children} count={preview.children_count} />
      <Paths title="Results kept" tone="neutral" paths={preview.kept} count={preview.kept_count} />
      <Paths title="Removed" tone="danger" paths={preview.removed} count={preview.removed.length} />
      {preview.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          <Message text={warning} />
        </Notice>
      ))}
    </>
  );
}

export type OnStale = "rerun" | "keep";

interface StaleProps {
  stale: readonly string[];
  canRerun: boolean;
  value?: OnStale;
  onChange: (value: OnStale) => void;
}

/** Neither choice is preselected: one repeats effects, and the other continues with an outdated result. */
export function StaleChoice({ stale, canRerun, value, onChange }: StaleProps) {
  if (!stale.length) return null;
  const options = [
    {
      choice: "rerun",
      label: "Run them again",
      hint: canRerun ? "With everything that followed" : "Only “Rerun from here” can repeat these steps",
    },
    { choice: "keep", label: "Keep their results", hint: "Continue although they may be out of date" },
  ] as const;
  return (
    <div className="field">
      <h3>Stale steps</h3>
      <Notice tone="warning">
        {stale.map((text) => (
          <div key={text}>{text}</div>
        ))}
      </Notice>
      <div className="version-choice" role="radiogroup" aria-label="Stale steps">
        {options.map(({ choice, label, hint }) => (
          <label key={choice} className="row">
            <input
              type="radio"
              name="on_stale"
              checked={value === choice}
              disabled={choice === "rerun" && !canRerun}
              onChange={() => onChange(choice)}
            />
            <span>
              {label}
              <span className="muted small">{hint}</span>
            </span>
          </label>
        ))}
      </div>
    </div>
  );
}

export function Refusal({ text }: { text: string }) {
  return (
    <Notice tone="danger">
      <strong>A plain retry is refused:</strong> <Message text={text} />. If a step was reversed, open it and choose
      “Rerun from here”.
    </Notice>
  );
}

interface ChoiceProps {
  upgrade: boolean;
  onChange: (upgrade: boolean) => void;
  current: string;
  own: string;
  children?: ReactNode;
}

export function VersionChoice({ upgrade, onChange, current, own, children }: ChoiceProps) {
  const options = [
    { value: true, label: current, hint: "Upgrade to the deployed code" },
    { value: false, label: own, hint: "Use the same code as before" },
  ];
  return (
    <div className="field">
      <div className="row">
        <h3 className="grow">Version</h3>
        {children}
      </div>
      <div className="version-choice" role="radiogroup" aria-label="Version">
        {options.map(({ value, label, hint }) => (
          <label key={label} className="row">
            <input type="radio" name="upgrade" checked={upgrade === value} onChange={() => onChange(value)} />
            <span>
              {label}
              <span className="muted small">{hint}</span>
            </span>
          </label>
        ))}
      </div>
    </div>
  );
}
