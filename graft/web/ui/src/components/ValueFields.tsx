/** Form fields generated from param declarations. The server converts and validates what they submit. */

import type { Schemas } from "../api/client";
import { asText, parseJson } from "../lib/json";
import { Field } from "./Field";

export type ValueSpec = Schemas["ParamView"];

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

const inputName = (spec: ValueSpec) => `value.${spec.name}`;
const choicesOf = (spec: ValueSpec) =>
  spec.choices.length ? spec.choices : spec.kind === "bool" ? [true, false] : undefined;
const isText = (spec: ValueSpec) => !choicesOf(spec) && spec.kind in TEXT_TYPES;

function initialText(spec: ValueSpec): string {
  if (spec.default === null) return "";
  return isText(spec) ? asText(spec.default) : JSON.stringify(spec.default);
}

function control(spec: ValueSpec) {
  const type = spec.kind;
  const initial = initialText(spec);
  const clearable = type === "string" || spec.nullable;
  const common = { name: inputName(spec), defaultValue: initial, required: spec.required || (!!initial && !clearable) };
  const choices = choicesOf(spec);
  if (choices)
    return (
      <select {...common}>
        {(!initial || spec.nullable) && <option value="">{spec.required ? "Choose…" : "None"}</option>}
        {choices.map((choice) => (
          <option key={JSON.stringify(choice)} value={JSON.stringify(choice)}>
            {asText(choice)}
          </option>
        ))}
      </select>
    );
  if (spec.secret) return <input {...common} type="password" autoComplete="off" />;
  if (!isText(spec)) return <textarea {...common} className="mono" rows={2} placeholder="JSON" spellCheck={false} />;
  if (initial.includes("\n")) return <textarea {...common} rows={4} />;
  if (type === "int" || type === "float")
    return <input {...common} type="number" step="any" min={spec.min ?? undefined} max={spec.max ?? undefined} />;
  return <input {...common} type={type === "date" ? "date" : "text"} placeholder={TEXT_TYPES[type]} />;
}

export function ValueFields({ specs }: { specs: readonly ValueSpec[] }) {
  return specs.map((spec) => {
    const note = [!choicesOf(spec) && spec.type, spec.required && "required"].filter(Boolean).join(" · ");
    return (
      <Field key={spec.name} label={spec.name} note={note} hint={spec.doc}>
        {control(spec)}
      </Field>
    );
  });
}

function readValue(spec: ValueSpec, text: string): unknown {
  if (!text && spec.nullable) return null;
  try {
    return isText(spec) ? text : parseJson(text);
  } catch {
    throw new Error(`${spec.name}: expected ${spec.type} as JSON. Strings need double quotes.`);
  }
}

/** Return the values that differ from their defaults. */
export function readValues(specs: readonly ValueSpec[], form: FormData): Record<string, unknown> {
  return Object.fromEntries(
    specs.flatMap((spec) => {
      const text = String(form.get(inputName(spec)) ?? "");
      return text === initialText(spec) ? [] : [[spec.name, readValue(spec, text)]];
    }),
  );
}
