/** The parts of the OpenAPI document that the reference shows. */

export interface Schema {
  $ref?: string;
  type?: string;
  format?: string;
  description?: string;
  default?: unknown;
  enum?: unknown[];
  anyOf?: Schema[];
  items?: Schema | false;
  prefixItems?: Schema[];
  properties?: Record<string, Schema>;
  additionalProperties?: Schema | false;
  required?: string[];
  minimum?: number;
  maximum?: number;
}

export type Content = Record<string, { schema: Schema; "x-event-schema"?: Schema }>;

export interface Operation {
  operationId: string;
  tags: string[];
  summary: string;
  description: string;
  security: unknown[];
  "x-roles": string[];
  parameters: { name: string; in: string; required?: boolean; description?: string; schema: Schema }[];
  requestBody?: { content: Content };
  responses: Record<string, { description: string; content?: Content }>;
}

export interface OpenApi {
  paths: Record<string, Record<string, Operation>>;
  components: { schemas: Record<string, Schema> };
}

export const recordName = (schema: Schema) => schema.$ref?.split("/").pop();

export function typeName(schema: Schema): string {
  if (schema.$ref) return recordName(schema)!;
  if (schema.anyOf) return schema.anyOf.map(typeName).join(" | ");
  if (schema.enum) return schema.enum.map((value) => JSON.stringify(value)).join(" | ");
  if (schema.prefixItems) return `[${schema.prefixItems.map(typeName).join(", ")}]`;
  if (schema.items) return `list of ${typeName(schema.items)}`;
  if (schema.additionalProperties) return `map of ${typeName(schema.additionalProperties)}`;
  return schema.format ?? schema.type ?? "any";
}

/** Return the names of the records that a type mentions directly. */
export function recordsIn(schema: Schema): string[] {
  const parts = [...(schema.anyOf ?? []), ...(schema.prefixItems ?? []), schema.items, schema.additionalProperties];
  return schema.$ref ? [recordName(schema)!] : parts.flatMap((part) => (part ? recordsIn(part) : []));
}

/** Split a record's docstring into its summary and the notes on its fields. */
export function splitDescription(description = "") {
  const [summary = "", attributes = ""] = description.split(/^Attributes:\n/m);
  const notes = [...attributes.matchAll(/^ {4}(\w+): (.*(?:\n {8}.*)*)/gm)];
  return { summary: summary.trim(), notes: new Map(notes.map(([, name, note]) => [name!, note!])) };
}
