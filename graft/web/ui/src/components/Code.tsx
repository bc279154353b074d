import { Copy } from "lucide-react";
import { Linked } from "../lib/links";
import { describeReason, splitReason } from "../lib/reasons";
import { Button } from "./Button";
import { toast } from "./Toasts";

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }) {
  async function copy() {
    try {
      await navigator.clipboard.writeText(text);
      toast("Copied");
    } catch {
      toast("The browser denied access to the clipboard.", "danger");
    }
  }
  return <Button small variant="ghost" icon={Copy} aria-label={label} onClick={copy} />;
}

export function Code({ children }: { children: string }) {
  return (
    <div className="code">
      <pre tabIndex={0}>{children}</pre>
      <CopyButton text={children} />
    </div>
  );
}

export function Json({ value }: { value: unknown }) {
  return <Code>{JSON.stringify(value ?? null, null, 2)}</Code>;
}

/** A message from the engine, in which backticks mark code. With `hasLinks`, its URLs are links. */
export function Message({ text, hasLinks = false }: { text: string; hasLinks?: boolean }) {
  return text.split(/`([^`\n]+)`/).map((part, index) => {
    if (index % 2) return <code key={index}>{part}</code>;
    return hasLinks ? <Linked key={index} text={part} /> : part;
  });
}

/** A reason that is already reworded. The text of a user that it quotes keeps its backticks. */
export function ReasonText({ text, withoutPrefix = "" }: { text: string; withoutPrefix?: string }) {
  const [own, quoted] = splitReason(text);
  return (
    <>
      <Message text={own.startsWith(withoutPrefix) ? own.slice(withoutPrefix.length) : own} />
      {quoted}
    </>
  );
}

/** A stored reason, in the words of the command line. */
export const Reason = ({ text }: { text: string }) => <ReasonText text={describeReason(text)} />;
