import { cloneElement, type HTMLAttributes, type ReactElement, type ReactNode, useId } from "react";

interface Props {
  label: string;
  /** A short annotation next to the label, such as a type. */
  note?: string;
  hint?: ReactNode;
  children: ReactElement<HTMLAttributes<HTMLElement>>;
}

/** One form control with its label and hint. */
export function Field({ label, note, hint, children }: Props) {
  const id = useId();
  const hintId = hint ? `${id}-hint` : undefined;
  return (
    <div className="field">
      <div className="row wrap">
        <label htmlFor={id}>{label}</label>
        {note && <span className="muted small">{note}</span>}
      </div>
      {cloneElement(children, { id, "aria-describedby": hintId })}
      {hint && (
        <p id={hintId} className="muted small">
          {hint}
        </p>
      )}
    </div>
  );
}
