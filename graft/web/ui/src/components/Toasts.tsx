import { CircleCheck, TriangleAlert } from "lucide-react";
import { createStore } from "../lib/store";
import type { Tone } from "./Status";

const VISIBLE_MS = 5000;
const toasts = createStore<{ id: number; message: string; tone: Tone }[]>([]);
let nextId = 0;

export function toast(message: string, tone: Tone = "success") {
  const id = nextId++;
  toasts.set([...toasts.get(), { id, message, tone }]);
  setTimeout(() => toasts.set(toasts.get().filter((shown) => shown.id !== id)), VISIBLE_MS);
}

export function Toasts() {
  const { useValue } = toasts;
  return (
    <div className="toasts stack" aria-live="polite">
      {useValue().map(({ id, message, tone }) => (
        <div key={id} className="card row" data-tone={tone}>
          {tone === "success" ? <CircleCheck className="toned" /> : <TriangleAlert className="toned" />}
          {message.replaceAll("`", "")}
        </div>
      ))}
    </div>
  );
}
