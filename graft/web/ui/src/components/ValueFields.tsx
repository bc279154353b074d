/** Form fields generated from param declarations. The server converts and validates what they submit. */

import type { KeyboardEvent } from "react";
import type { Schemas } from "../api/client";
import { FormError, valueControl } from "../api/errors";
import { withoutBidi } from "../lib/bidi";
import { asText, JsonText, parseJson } from "../lib/json";
import { Field } from "./Field";

export type ValueSpec = Schemas["ParamView"];

/** Values to fill in instead of the defaults. */
type Values = ReadonlyMap<string, JsonText>;

/** The types that the server parses from text, with a sample of each. All others are entered as JSON. */
const TEXT_TYPES: Record<string, string> = {
  string: "",
  int: "",
  float: "",
  date: "",
  datetime: "2026-03-01T12:00:00Z",
  duration: "1h 30m",
  bytes: "10MiB",
};

/** The `kind` of a field that `readValues` returns as a number instead of as text. */
export const JSON_NUMBER = "number";

const choicesOf = (spec: ValueSpec) =>
  spec.choices.length ? spec.choices : spec.kind === "bool" ? [true, false] : undefined;
const isText = (spec: ValueSpec) => !choicesOf(spec) && spec.kind in TEXT_TYPES;
const isJson = (spec: ValueSpec) => !choicesOf(spec) && !isText(spec);
/** An empty control stands for null, if that is allowed. In required JSON, null has to be typed. */
const needsInput = (spec: ValueSpec) => spec.required && (!spec.nullable || isJson(spec));

/** Return a value, or else the default, as its control holds it. */
function toText(spec: ValueSpec, given?: JsonText): string {
  const value = given ? parseJson(given.text) : spec.default;
  if (value === null) return given && isJson(spec) && spec.required ? "null" : "";
  if (given && isJson(spec)) return given.text;
  if (isText(spec) && spec.default_text && value === spec.default) return spec.default_text;
  return isText(spec) ? asText(value).replace(/\r\n?/g, "\n") : JSON.stringify(value);
}

/** Make Enter submit a form from a text area with one line, as from an input. Shift+Enter starts a second line. */
function submitOnEnter(event: KeyboardEvent<HTMLTextAreaElement>) {
  const { value, form } = event.currentTarget;
  if (event.key !== "Enter" || event.shiftKey || event.nativeEvent.isComposing || value.includes("\n")) return;
  event.preventDefault();
  form?.querySelector<HTMLElement>("[type=submit]")?.click();
}

function control(spec: ValueSpec, given: JsonText | undefined, emptyLabel: string) {
  const type = spec.kind;
  const initial = toText(spec, given);
  const clearable = type === "string" || spec.nullable;
  const required = (needsInput(spec) && given?.text !== '""') || (spec.default !== null && !clearable);
  const common = { name: valueControl(spec.name), defaultValue: initial, required };
  let choices = choicesOf(spec);
  // Otherwise the browser would silently replace a value that the flow no longer allows.
  if (choices && initial && given && !choices.some((choice) => JSON.stringify(choice) === initial))
    choices = [parseJson(given.text), ...choices];
  if (choices)
    return (
      <select {...common}>
        {(!initial || spec.nullable) && <option value="">{required ? "Choose…" : emptyLabel}</option>}
        {choices.map((choice) => (
          <option key={JSON.stringify(choice)} value={JSON.stringify(choice)}>
            {asText(choice)}
          </option>
        ))}
      </select>
    );
  // An input would turn the newlines of a pasted key into spaces.
  if (type === "string") {
    const masking = spec.secret && { className: "lines masked", autoComplete: "off", spellCheck: false };
    const placeholder = spec.nullable && spec.required ? "null" : undefined;
    return (
      <textarea
        {...common}
        className="lines"
        rows={1}
        placeholder={placeholder}
        onKeyDown={submitOnEnter}
        {...masking}
      />
    );
  }
  if (spec.secret) return <input {...common} type="password" autoComplete="off" />;
  if (!isText(spec)) return <textarea {...common} className="mono" rows={2} placeholder="JSON" spellCheck={false} />;
  // Numbers are text too, because a number input drops what it cannot parse: typing `2,50` gives 250.
  return <input {...common} type={type === "date" ? "date" : "text"} placeholder={TEXT_TYPES[type]} />;
}

interface Props {
  specs: readonly ValueSpec[];
  values?: Values;
  /** The label of the empty choice of an optional field. */
  emptyLabel?: string;
}

export function ValueFields({ specs, values, emptyLabel = "None" }: Props) {
  return specs.map((spec) => {
    const note = [!choicesOf(spec) && spec.type, needsInput(spec) && "required"].filter(Boolean).join(" · ");
    const text = toText(spec, values?.get(spec.name));
    const warning = withoutBidi(text) !== text && `The value had characters that reorder text: ${text}`;
    return (
      <Field key={spec.name} label={spec.name} note={note} hint={warning || spec.doc}>
        {control(spec, values?.get(spec.name), emptyLabel)}
      </Field>
    );
  });
}

function readValue(spec: ValueSpec, text: string): unknown {
  if (!text && spec.nullable) return null;
  return isText(spec) ? text : new JsonText(text);
}

/** Return the values that differ from their defaults. Those of `values` that were not edited are returned exactly. */
export function readValues(specs: readonly ValueSpec[], form: FormData, values?: Values): Record<string, unknown> {
  const entries: [string, unknown][] = [];
  const errors = new Map<string, string>();
  for (const spec of specs) {
    const text = String(form.get(valueControl(spec.name)) ?? "");
    const given = values?.get(spec.name);
    try {
      if (given && text === toText(spec, given)) entries.push([spec.name, given]);
      else if (text !== toText(spec) || (spec.required && spec.nullable))
        entries.push([spec.name, readValue(spec, text)]);
    } catch {
      const expected = spec.kind === JSON_NUMBER ? "a number" : `${spec.type} as JSON. Strings need double quotes`;
      errors.set(valueControl(spec.name), `expected ${expected}.`);
    }
  }
  if (errors.size) throw new FormError("Some values are not valid JSON.", errors);
  return Object.fromEntries(entries);
}
