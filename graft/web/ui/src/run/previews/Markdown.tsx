import type { ReactNode } from "react";
import ReactMarkdown, { type Components } from "react-markdown";
import remarkGfm from "remark-gfm";

/** A link to another site, or only its text. A relative URL would point into the UI or the API. */
function ExternalLink({ href, children }: { href?: string; children?: ReactNode }) {
  if (!/^(https?:\/\/|mailto:)/i.test(href ?? "")) return children;
  return (
    <a className="link" href={href} title={href} target="_blank" rel="noreferrer">
      {children}
    </a>
  );
}

const COMPONENTS: Components = {
  a: ExternalLink,
  img: ({ alt }) => <span className="muted">[{alt || "image"}]</span>,
  input: ({ checked }) => (checked ? "☑" : "☐"),
};

/** Markdown that loads nothing. Its HTML is shown as text. */
export default function Markdown({ text }: { text: string }) {
  return (
    <div className="preview-frame preview-markdown scroll" tabIndex={0}>
      <ReactMarkdown remarkPlugins={[remarkGfm]} components={COMPONENTS}>
        {text}
      </ReactMarkdown>
    </div>
  );
}
