/** The typed HTTP client. `npm run schema` generates its types from the OpenAPI document. */

import createClient, { createQuerySerializer } from "openapi-fetch";
import { useState } from "react";
import { parseJson, serializeJson } from "../lib/json";
import { displayReason } from "../lib/reasons";
import { createStore } from "../lib/store";
import { PREFIX, withNamespace } from "../lib/urls";
import { ApiError, valueControl } from "./errors";
import type { components, paths } from "./schema";

export type Schemas = components["schemas"];

const READ_TIMEOUT_MS = 30_000;

export const csrfToken = createStore("");

/** True once `graft ui` has restarted, which invalidates this page's address. */
export const linkExpired = createStore(false);

async function send(request: Request): Promise<Response> {
  const signals = [request.signal];
  if (request.method === "GET") signals.push(AbortSignal.timeout(READ_TIMEOUT_MS));
  else request.headers.set("X-CSRF-Token", csrfToken.get());
  try {
    const response = await fetch(request, { signal: AbortSignal.any(signals) });
    const text = await response.text(); // the connection can also fail during the body
    // openapi-fetch calls json() only if there is a Content-Length, which a proxy may have removed.
    const buffered = new Response(text || null, {
      status: response.status,
      headers: { "Content-Length": String(text.length) },
    });
    return Object.assign(buffered, { json: async () => parseJson(text) });
  } catch (error) {
    throw request.signal.aborted ? error : new ApiError(0, "The server is not responding.");
  }
}

const serializeQuery = createQuerySerializer();

export const api = createClient<paths>({
  baseUrl: PREFIX,
  fetch: send,
  bodySerializer: serializeJson,
  querySerializer: (query) => serializeQuery(withNamespace(query)),
});

/** Return whether a hint names a route, or a flag without its command. Neither is of use in a browser. */
const isForPrograms = (hint: string) => /`(GET|POST) \/|(^|[\s(`])--[a-z]/.test(hint.replace(/`graft [^`]*`/g, ""));

/** Return a problem as text. A conflict quotes the engine's stored reason. */
export function describeProblem({ status, detail = "", hint }: Partial<Schemas["Problem"]>) {
  const lines = [status === 409 ? displayReason(detail) : detail, hint && !isForPrograms(hint) && hint];
  return lines.filter(Boolean).join("\n");
}

/** Return the body of a successful response, or throw its problem as an ApiError. */
export async function unwrap<T>(call: Promise<{ data?: T; error?: unknown; response: Response }>): Promise<T> {
  const { data, error, response } = await call;
  if (response.ok) return data as T;
  const problem = (error ?? {}) as Partial<Schemas["Problem"]>; // a proxy may respond with anything
  if (problem.code === "link_expired") linkExpired.set(true);
  const control = (field: string) => (problem.code === "invalid_params" ? valueControl(field) : field);
  throw new ApiError(
    response.status,
    describeProblem(problem) || `The server responded with status ${response.status}.`,
    new Map(problem.errors?.map(({ field, detail }) => [control(field), detail])),
    problem.code,
  );
}

/** Return headers that make a form safe to submit again after a lost response. Each `round` has its own key. */
export function useIdempotencyKey(round = 0) {
  const [key] = useState(() => crypto.getRandomValues(new Uint32Array(4)).join("-"));
  return { "Idempotency-Key": `${key}-${round}` };
}
