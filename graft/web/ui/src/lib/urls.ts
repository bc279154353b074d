/** The path prefix that the UI is served under, without a trailing slash. */
export const PREFIX = new URL(document.baseURI).pathname.replace(/\/$/, "");

export const flowUrl = (name: string) => `/flows/${encodeURIComponent(name)}`;

export const runUrl = (id: string) => `/run/${encodeURIComponent(id)}`;

export const stepUrl = (id: string, path: string) =>
  `${runUrl(id)}/step/${path.split("/").map(encodeURIComponent).join("/")}`;
