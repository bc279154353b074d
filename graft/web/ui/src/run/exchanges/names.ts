import type { Run } from "../resources";

/** A run's `signals` include the names of its requests, with this prefix. Those cannot be sent as signals. */
const REQUEST_PREFIX = "request:";

export const signalNames = (run: Run) => run.signals.filter((name) => !name.startsWith(REQUEST_PREFIX));

export const takesRequests = (run: Run) => run.signals.some((name) => name.startsWith(REQUEST_PREFIX));
