import { LoaderCircle, type LucideIcon } from "lucide-react";
import type { ComponentProps } from "react";

interface Props extends ComponentProps<"button"> {
  variant?: "primary" | "danger" | "ghost";
  icon?: LucideIcon;
  small?: boolean;
  busy?: boolean;
}

/** A button. One with only an icon needs an `aria-label`, which is also its tooltip. */
export function Button({ variant, icon: Icon, small, busy, disabled, className, children, ...rest }: Props) {
  const classes = ["button", variant, small && "small", !children && "icon", className].filter(Boolean).join(" ");
  return (
    <button type="button" className={classes} title={rest["aria-label"]} disabled={disabled || busy} {...rest}>
      {busy ? <LoaderCircle className="spin" /> : Icon && <Icon />}
      {children}
    </button>
  );
}
