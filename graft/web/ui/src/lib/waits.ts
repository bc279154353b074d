/** Display wording for the reasons of waiting steps, which the API reports as `signal: NAME`. */

/** The prefixes of a waiting step's reason, each with the words that replace it. */
export const WAITS = [
  ["signal: request:", "Waiting for the request "],
  ["signal: ", "Waiting for the signal "],
  ["approval: ", "Waiting for approval: "],
] as const;

/** Reword the reason of a step if it is a wait. */
export function describeReason(reason: string) {
  const wait = WAITS.find(([prefix]) => reason.startsWith(prefix));
  return wait ? wait[1] + reason.slice(wait[0].length) : reason;
}

/** Reword the signals and requests in a run's `waiting`. A path stays if it leads into a sub-flow or another run. */
export const describeWaiting = (waiting: string) =>
  waiting.replace(/(?<=^|; )(\S+): (signal: [^;]+)/g, (_, path: string, reason: string) =>
    path.includes("/") ? `${describeReason(reason)} in ${path}` : describeReason(reason),
  );
