import {
  cloneElement,
  createContext,
  type InputHTMLAttributes,
  type ReactElement,
  type ReactNode,
  use,
  useId,
} from "react";
import { Message } from "./Code";
import "./field.css";

/** The problem with each control of the enclosing form, by its `name`. */
export const FieldErrors = createContext<ReadonlyMap<string, string>>(new Map());

interface Props {
  label: string;
  /** A short annotation next to the label, such as a type. */
  note?: string;
  hint?: ReactNode;
  children: ReactElement<InputHTMLAttributes<HTMLElement>>;
}

/** One form control with its label, hint and error. */
export function Field({ label, note, hint, children }: Props) {
  const id = useId();
  const error = use(FieldErrors).get(children.props.name ?? "");
  const describedBy = [error && `${id}-error`, hint && `${id}-hint`].filter(Boolean).join(" ") || undefined;
  return (
    <div className="field">
      <div className="row wrap">
        <label htmlFor={id}>{label}</label>
        {note && <span className="muted small">{note}</span>}
      </div>
      {cloneElement(children, { id, "aria-describedby": describedBy, "aria-invalid": error ? true : undefined })}
      {error && (
        <div id={`${id}-error`} className="field-error small" role="alert">
          <span className="sr-only">{label}: </span>
          <p>
            <Message text={error} />
          </p>
        </div>
      )}
      {hint && (
        <p id={`${id}-hint`} className="muted small">
          {hint}
        </p>
      )}
    </div>
  );
}
