import { useMutation } from "@tanstack/react-query";
import { X } from "lucide-react";
import { type ReactNode, useEffect, useId, useLayoutEffect, useRef, useState } from "react";
import { createPortal } from "react-dom";
import { FormError, isOutage } from "../api/errors";
import { Button } from "./Button";
import { FieldErrors } from "./Field";
import { Notice } from "./States";
import { toast } from "./Toasts";

interface DialogProps {
  title: string;
  onClose: () => void;
  children?: ReactNode;
}

/** A modal dialog that is open while mounted. The browser traps and restores the focus. */
export function Dialog({ title, onClose, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null);
  const titleId = useId();
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    dialog?.querySelector<HTMLElement>("input, select, textarea")?.focus();
    return () => dialog?.close();
  }, []);
  return createPortal(
    <dialog ref={ref} className="dialog" aria-labelledby={titleId} onCancel={onClose}>
      <header className="row">
        <h2 id={titleId} className="grow">
          {title}
        </h2>
        <Button small variant="ghost" icon={X} aria-label="Close" onClick={onClose} />
      </header>
      <div className="dialog-body stack">{children}</div>
    </dialog>,
    document.body,
  );
}

interface ActionProps<T> extends DialogProps {
  /** The label of the submit button. */
  confirm: string;
  danger?: boolean;
  disabled?: boolean;
  action: (form: FormData) => Promise<T>;
  /** The toast to show on success. */
  success?: string;
  /** The toast to show if the dialog is removed because its subject has gone, as when another user acts first. */
  obsolete?: string;
  onDone?: (result: T) => void;
}

const NO_FIELDS: ReadonlyMap<string, string> = new Map();

/** A form in a dialog. It closes when `action` succeeds, and otherwise keeps the input and scrolls to the error. */
export function ActionDialog<T>({
  title,
  confirm,
  danger,
  disabled,
  action,
  success,
  obsolete,
  onDone,
  onClose,
  children,
}: ActionProps<T>) {
  /** False while a request will report its own outcome, and once the user has closed the dialog. */
  const isUnanswered = useRef(true);
  /** True once a request has failed in a way that leaves its effect unknown. */
  const isInDoubt = useRef(false);
  useEffect(() => {
    const page = location.pathname;
    const unanswered = isUnanswered;
    const inDoubt = isInDoubt;
    return () => {
      if (!obsolete || !unanswered.current || location.pathname !== page) return;
      toast(
        inDoubt.current ? "Your request got no response, but may have gone through. See the history." : obsolete,
        "warning",
      );
    };
  }, [obsolete]);
  function close() {
    isUnanswered.current = false;
    onClose();
  }
  const form = useRef<HTMLFormElement>(null);
  /** The last failure. It has a `message` unless the form's controls show all of it. */
  const [failure, setFailure] = useState<{ message?: string; fields: ReadonlyMap<string, string> }>();
  const [edited, setEdited] = useState<readonly string[]>([]);
  const fieldErrors = new Map([...(failure?.fields ?? [])].filter(([name]) => !edited.includes(name)));
  useEffect(() => {
    const invalid = form.current?.querySelector<HTMLElement>("[aria-invalid=true]");
    invalid?.focus({ preventScroll: true });
    (invalid?.parentElement ?? form.current?.querySelector(".form-error"))?.scrollIntoView({ block: "nearest" });
  }, [failure]);
  const mutation = useMutation({
    mutationFn: action,
    onMutate() {
      isUnanswered.current = false;
      setFailure(undefined);
      setEdited([]);
    },
    onError(error) {
      isUnanswered.current = true;
      isInDoubt.current ||= isOutage(error);
      // The dialog may be gone, for example because another user answered the approval first.
      if (!form.current) toast(error.message, "danger");
      const fields = error instanceof FormError ? error.fields : NO_FIELDS;
      const isShown = fields.size > 0 && [...fields.keys()].every((name) => form.current?.elements.namedItem(name));
      setFailure({ message: isShown ? undefined : error.message, fields });
    },
    onSuccess(result) {
      if (success) toast(success);
      onClose();
      onDone?.(result);
    },
  });
  return (
    <Dialog title={title} onClose={close}>
      <form
        ref={form}
        className="stack"
        onChange={({ target }) => failure && setEdited([...edited, target.name])}
        onSubmit={(event) => {
          event.preventDefault();
          mutation.mutate(new FormData(event.currentTarget));
        }}
      >
        <FieldErrors value={fieldErrors}>{children}</FieldErrors>
        {failure?.message && (
          <div className="form-error">
            <Notice tone="danger">{failure.message}</Notice>
          </div>
        )}
        <div className="dialog-footer row">
          <Button onClick={close}>Back</Button>
          <Button type="submit" variant={danger ? "danger" : "primary"} busy={mutation.isPending} disabled={disabled}>
            {confirm}
          </Button>
        </div>
      </form>
    </Dialog>
  );
}
