const { rawJSON } = JSON as { rawJSON?: (text: string) => unknown };

/** Parse JSON without rounding integers beyond 2^53, such as 64-bit ids. `JSON.stringify` restores their digits. */
export function parseJson(text: string): unknown {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_key, value: unknown, context?: { source?: string }) => {
    const source = context?.source ?? "";
    return rawJSON && /^-?\d+$/.test(source) && !Number.isSafeInteger(value) ? rawJSON(source) : value;
  });
}

/** JSON that is sent as it was typed. Parsing it would turn `1.0` into `1`, and move integer keys to the front. */
export class JsonText {
  readonly text: string;

  /** Throw a SyntaxError unless the text is one JSON value. */
  constructor(text: string) {
    JSON.parse(text);
    this.text = text;
  }
}

/** Serialize the body of a request, with each `JsonText` in it verbatim. */
export function serializeJson(body: unknown): string {
  const marker = crypto.getRandomValues(new Uint32Array(4)).join("-");
  const texts: string[] = [];
  const json = JSON.stringify(body, (_key, value: unknown) => {
    if (!(value instanceof JsonText)) return value;
    texts.push(value.text);
    return marker;
  });
  return json.replaceAll(`"${marker}"`, () => texts.shift()!);
}

/** Return a string unchanged, and any other value as JSON. */
export const asText = (value: unknown) => (typeof value === "string" ? value : JSON.stringify(value));
