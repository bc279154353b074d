import type { ComponentProps } from "react";

const CANDIDATE = /\bhttps?:\/\/[^\s<>"'`\\\p{C}]{1,2000}/giu;
const OPENERS: Record<string, string> = { ")": "(", "]": "[", "}": "{" };

/** Return whether `url` is safe to link: it is HTTP or HTTPS, and no user name disguises its host. */
export function isWebUrl(url: string): boolean {
  try {
    const { protocol, username, password } = new URL(url);
    return /^https?:$/.test(protocol) && !username && !password;
  } catch {
    return false;
  }
}

/** Drop the punctuation that belongs to the surrounding sentence. */
function trim(url: string): string {
  const last = url.at(-1)!;
  const opener = OPENERS[last];
  const isOutside = opener ? url.split(last).length > url.split(opener).length : ".,;:!?".includes(last);
  return isOutside ? trim(url.slice(0, -1)) : url;
}

/** Return the complete URLs in `text`. An ellipsis shows that one was cut short. */
export function findUrls(text: string) {
  return [...text.matchAll(CANDIDATE)]
    .filter((match) => !match[0].includes("…") && match[0].length < 2000)
    .map((match) => ({ url: trim(match[0]), start: match.index }))
    .filter(({ url }) => isWebUrl(url))
    .map(({ url, start }) => ({ url, start, end: start + url.length }));
}

/** A link to another site. It sends no referrer, because the page's address may be a secret. */
export function ExternalLink(props: ComponentProps<"a">) {
  return <a className="link" target="_blank" rel="noreferrer" {...props} />;
}

/** Text in which URLs are links. */
export function Linked({ text }: { text: string }) {
  const urls = findUrls(text);
  return [
    text.slice(0, urls[0]?.start),
    ...urls.flatMap(({ url, end }, index) => [
      <ExternalLink key={end} href={url}>
        {url}
      </ExternalLink>,
      text.slice(end, urls[index + 1]?.start),
    ]),
  ];
}
