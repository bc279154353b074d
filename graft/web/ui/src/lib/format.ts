/** Formatters. Timestamps are Unix milliseconds, as in the API. */

import { withoutBidi } from "./bidi";

export function formatDuration(ms: number): string {
  const seconds = ms / 1000;
  if (seconds < 0.9995) return `${Math.max(0, Math.round(ms))}ms`;
  if (seconds < 9.95) return `${seconds.toFixed(1)}s`;
  const whole = Math.round(seconds);
  if (whole < 60) return `${whole}s`;
  if (whole < 3600) return `${Math.floor(whole / 60)}m ${whole % 60}s`;
  if (whole < 86400) return `${Math.floor(whole / 3600)}h ${Math.floor(whole / 60) % 60}m`;
  return `${Math.floor(whole / 86400)}d ${Math.floor(whole / 3600) % 24}h`;
}

/** Without `isDue`, the next few seconds count as the past, since the server's clock may be ahead. */
export function formatRelative(timestamp: number, now: number, isDue = false): string {
  const distance = Math.abs(now - timestamp);
  if (distance < 10_000) return isDue && timestamp > now ? `in ${Math.ceil(distance / 1000)}s` : "just now";
  const unit = [86_400_000, 3_600_000, 60_000].find((unit) => distance >= unit) ?? 1000;
  const [amount] = formatDuration(Math.round(distance / unit) * unit).split(" ");
  return timestamp < now ? `${amount} ago` : `in ${amount}`;
}

const DATE_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "long" });

export const formatTime = (timestamp: number) => withoutBidi(DATE_TIME.format(timestamp));

// The zone's name tells apart the two hours that repeat when daylight saving time ends.
const ZONED_MINUTE: Intl.DateTimeFormatOptions = {
  year: "numeric",
  month: "short",
  day: "numeric",
  hour: "numeric",
  minute: "2-digit",
  timeZoneName: "short",
};

/** Format a time as the clocks of a zone show it. A zone that the browser does not know gets the user's own. */
export function formatTimeIn(timeZone: string, timestamp: number) {
  try {
    return withoutBidi(new Date(timestamp).toLocaleString(undefined, { ...ZONED_MINUTE, timeZone }));
  } catch {
    return formatTime(timestamp);
  }
}

export const formatCount = (count: number) => count.toLocaleString("en");

/** Format a cost without a currency: with two decimals, or up to three significant digits if it is below 1. */
export function formatCost(cost: number): string {
  const decimals = cost > 0 ? 2 - Math.floor(Math.log10(cost)) : 2;
  return cost.toLocaleString("en", {
    minimumFractionDigits: 2,
    maximumFractionDigits: Math.min(20, Math.max(2, decimals)),
  });
}

export const plural = (count: number, noun: string) => `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;

export function formatBytes(bytes: number): string {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Turn `timed_out` into `Timed out`. */
export const humanize = (name: string) => name.charAt(0).toUpperCase() + name.slice(1).replaceAll("_", " ");
