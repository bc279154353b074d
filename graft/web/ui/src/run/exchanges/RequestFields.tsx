/** The controls for the data of a request. */

import type { Schemas } from "../../api/client";
import { readValues, ValueFields, type ValueSpec } from "../../components";
import { JsonField, readJson } from "../actions/forms";

type RequestForm = Schemas["RequestForm"];

const JSON_LABEL = "Data";
const NUMBER_KINDS = ["int", "float", "duration", "bytes"];

export const hasTypedForm = (form: RequestForm) => form.type !== "any";

const specsOf = (form: RequestForm) => (form.value ? [form.value] : form.fields);

export function RequestFields({ form, asJson }: { form: RequestForm; asJson: boolean }) {
  if (!asJson) return <ValueFields specs={specsOf(form)} />;
  return <JsonField label={JSON_LABEL} hint={hasTypedForm(form) ? `Expected: ${form.type}` : "Empty means null."} />;
}

/** Unlike a param, a request is not converted by the server, so a number is read as JSON instead of as text. */
const withJsonNumbers = (spec: ValueSpec) => (NUMBER_KINDS.includes(spec.kind) ? { ...spec, kind: "any" } : spec);

/** Return the data that was entered. A record omits its empty fields, so that their defaults apply. */
export function readRequestData(form: RequestForm, asJson: boolean, entered: FormData): unknown {
  if (asJson) return readJson(entered, JSON_LABEL);
  const values = readValues(specsOf(form).map(withJsonNumbers), entered);
  return form.value ? (values[form.value.name] ?? null) : values;
}
