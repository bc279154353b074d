const { rawJSON } = JSON as { rawJSON?: (text: string) => unknown };

/** Parse JSON without rounding integers beyond 2^53, such as 64-bit ids. `JSON.stringify` restores their digits. */
export function parseJson(text: string): unknown {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_key, value: unknown, context?: { source?: string }) => {
    const source = context?.source ?? "";
    return rawJSON && /^-?\d+$/.test(source) && !Number.isSafeInteger(value) ? rawJSON(source) : value;
  });
}

/** Return a string unchanged, and any other value as JSON. */
export const asText = (value: unknown) => (typeof value === "string" ? value : JSON.stringify(value));
