import { type ComponentProps, type ReactNode, useState } from "react";
import { useCanWrite } from "../api/session";
import { Button } from "./Button";

/** A button that opens an action's dialog. Read-only users do not see it. */
export function DialogButton({
  dialog,
  ...button
}: ComponentProps<typeof Button> & { dialog: (onClose: () => void) => ReactNode }) {
  const [open, setOpen] = useState(false);
  return (
    useCanWrite() && (
      <>
        <Button {...button} onClick={() => setOpen(true)} />
        {open && dialog(() => setOpen(false))}
      </>
    )
  );
}
