/** The parts that all action dialogs share. */

import { useIdempotencyKey } from "../../api/client";
import { FormError } from "../../api/errors";
import { Field } from "../../components";
import { JsonText } from "../../lib/json";
import { forRun } from "../resources";

export interface DialogProps {
  runId: string;
  /** The step to act on. Without it, the action applies to the run. */
  path?: string;
  onClose: () => void;
}

/** Return the options of a request that takes effect once, however often its dialog is submitted. */
export const useRunRequest = (runId: string) => ({ ...forRun(runId), headers: useIdempotencyKey() });

export function ReasonField({ label = "Reason" }: { label?: string }) {
  return (
    <Field label={label} note="optional" hint="Recorded in the run’s history with your name.">
      <input name="reason" autoComplete="off" />
    </Field>
  );
}

export const readReason = (form: FormData) => String(form.get("reason") ?? "");

export function JsonField({ label, hint }: { label: string; hint: string }) {
  return (
    <Field label={label} note="JSON" hint={hint}>
      <textarea name={label} className="mono" rows={4} spellCheck={false} autoCapitalize="off" />
    </Field>
  );
}

export function readJson(form: FormData, label: string): unknown {
  const text = String(form.get(label) ?? "").trim();
  try {
    return text ? new JsonText(text) : null;
  } catch (error) {
    const problem = `not valid JSON: ${(error as Error).message}`;
    throw new FormError(`${label} is ${problem}`, new Map([[label, problem]]));
  }
}
