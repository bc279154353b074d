/** The controls for the data of a request or a signal. */

import type { Schemas } from "../../api/client";
import { Button, readValues, ValueFields, type ValueSpec } from "../../components";
import { JSON_NUMBER } from "../../components/ValueFields";
import { JsonField, readJson } from "../actions/forms";

type RequestForm = Schemas["RequestForm"];

const JSON_LABEL = "Data";
const NUMBER_KINDS = ["int", "float"];
const UNIT_HINTS: Record<string, string> = { duration: "In seconds.", bytes: "In bytes." };

export const hasTypedForm = (form: RequestForm) => form.type !== "any";

/** A request takes a duration or a size as a plain number, so its field must not suggest `1h 30m` or `10MiB`. */
function withUnit(spec: ValueSpec): ValueSpec {
  const doc = UNIT_HINTS[spec.kind];
  return doc ? { ...spec, kind: "float", doc } : spec;
}

const specsOf = (form: RequestForm) => (form.value ? [form.value] : form.fields).map(withUnit);

export function RequestFields({ form, asJson }: { form: RequestForm; asJson: boolean }) {
  // The type of a record says which fields may be omitted, but not what their defaults are.
  if (!asJson) return <ValueFields specs={specsOf(form)} emptyLabel={form.value ? undefined : "Use the default"} />;
  return <JsonField label={JSON_LABEL} hint={hasTypedForm(form) ? `Expected: ${form.type}` : "Empty means null."} />;
}

interface SwitchProps {
  form: RequestForm;
  asJson: boolean;
  onChange: (asJson: boolean) => void;
}

/** The button that switches between a typed form and JSON. */
export function FormatSwitch({ form, asJson, onChange }: SwitchProps) {
  if (!hasTypedForm(form)) return null;
  const hasDefaults = !asJson && form.fields.some(({ required }) => !required);
  return (
    <div className="row">
      <p className="grow muted small">{hasDefaults && "Empty fields get their defaults. To send null, use JSON."}</p>
      <Button small onClick={() => onChange(!asJson)}>
        {asJson ? "Use the form" : "Enter as JSON"}
      </Button>
    </div>
  );
}

/** Unlike a param, a request is not converted by the server, so a number is read as JSON instead of as text. */
const withJsonNumbers = (spec: ValueSpec) => (NUMBER_KINDS.includes(spec.kind) ? { ...spec, kind: JSON_NUMBER } : spec);

/** Return the data that was entered. A record omits its empty fields, so that their defaults apply. */
export function readRequestData(form: RequestForm, asJson: boolean, entered: FormData): unknown {
  if (asJson) return readJson(entered, JSON_LABEL);
  const values = readValues(specsOf(form).map(withJsonNumbers), entered);
  return form.value ? (values[form.value.name] ?? null) : values;
}
