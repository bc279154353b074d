import { useMutation } from "@tanstack/react-query";
import { X } from "lucide-react";
import { type ReactNode, useId, useLayoutEffect, useRef } from "react";
import { createPortal } from "react-dom";
import { Button } from "./Button";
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
  onDone?: (result: T) => void;
}

/** A form in a dialog. It closes when `action` succeeds, and otherwise shows the error and keeps the input. */
export function ActionDialog<T>({
  title,
  confirm,
  danger,
  disabled,
  action,
  success,
  onDone,
  onClose,
  children,
}: ActionProps<T>) {
  const form = useRef<HTMLFormElement>(null);
  const mutation = useMutation({
    mutationFn: action,
    onError(error) {
      // The dialog may be gone, for example because another user answered the approval first.
      if (!form.current) toast(error.message, "danger");
    },
    onSuccess(result) {
      if (success) toast(success);
      onClose();
      onDone?.(result);
    },
  });
  return (
    <Dialog title={title} onClose={onClose}>
      <form
        ref={form}
        className="stack"
        onSubmit={(event) => {
          event.preventDefault();
          mutation.mutate(new FormData(event.currentTarget));
        }}
      >
        {children}
        {mutation.error && <Notice tone="danger">{mutation.error.message}</Notice>}
        <div className="dialog-footer row">
          <Button onClick={onClose}>Back</Button>
          <Button type="submit" variant={danger ? "danger" : "primary"} busy={mutation.isPending} disabled={disabled}>
            {confirm}
          </Button>
        </div>
      </form>
    </Dialog>
  );
}
