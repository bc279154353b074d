/** Display wording for reasons, which the API reports as they are stored. */

/** The command line's rules (`display_rules` in Python), which the server puts in the page. */
const RULES = JSON.parse(document.querySelector<HTMLMetaElement>("meta[name=wording]")!.content) as {
  phrases: Record<string, string>;
  user_text: string;
  left_out: [string, string];
};
const USER_TEXT = new RegExp(RULES.user_text);
const PHRASES = new RegExp(
  Object.keys(RULES.phrases)
    .toSorted((one, other) => other.length - one.length)
    .map((phrase) => phrase.replace(/[^\w ]/g, "\\$&"))
    .join("|"),
  "g",
);

/** Split a reason into Graft's own words and the text of a user that it quotes. */
export function splitReason(reason: string): [string, string] {
  const quote = USER_TEXT.exec(reason);
  const end = quote ? quote.index + quote[0].length : reason.length;
  return [reason.slice(0, end), reason.slice(end)];
}

/** Reword a reason as the command line does. The text of a user that it quotes stays as it is. */
export function displayReason(reason: string) {
  const [leftOut, shown] = RULES.left_out;
  const [own, quoted] = splitReason(reason);
  const text = own.endsWith(leftOut) ? own.slice(0, -leftOut.length) + shown : own;
  return text.replace(PHRASES, (phrase) => RULES.phrases[phrase]!) + quoted;
}

/** The prefixes of a waiting step's reason, each with the words that replace it. */
export const WAITS = [
  ["signal: request:", "Waiting for the request "],
  ["signal: ", "Waiting for the signal "],
  ["approval: ", "Waiting for approval: "],
] as const;

/** Reword the reason of a step, which may be a wait. */
export function describeReason(reason: string) {
  const wait = WAITS.find(([prefix]) => reason.startsWith(prefix));
  return wait ? wait[1] + reason.slice(wait[0].length) : displayReason(reason);
}

/** Reword the signals, requests and approvals in a run's `waiting`. A path stays if it leads into a sub-flow or another run. */
export const describeWaiting = (waiting: string) =>
  displayReason(waiting).replace(/(?<=^|; )(\S+): ((?:signal|approval): [^;]+)/g, (_, path: string, reason: string) =>
    path.includes("/") ? `${describeReason(reason)} in ${path}` : describeReason(reason),
  );

/** Return whether a step has parked because it needs a later cluster version (`NEEDS_VERSION` in Python). */
export const awaitsFinalization = (reason: string) => reason.includes("this step needs cluster version ");
