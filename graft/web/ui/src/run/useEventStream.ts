import { useEffect, useEffectEvent, useSyncExternalStore } from "react";
import { parseJson } from "../lib/json";

const RECONNECT_MS = 2000;

interface Options<T> {
  /** The identity of the subscription: a new key reconnects, and false disconnects. */
  key: string | false;
  /** Called for each connection, so that it can resume from a cursor. */
  url: () => string;
  /** The names of the events, separated by spaces. */
  event: string;
  onData: (data: T) => void;
  onError?: () => void;
}

function watchVisibility(listener: () => void) {
  document.addEventListener("visibilitychange", listener);
  return () => document.removeEventListener("visibilitychange", listener);
}

/**
 * Receive server-sent events until the server sends `end`.
 *
 * EventSource gives up after an error status, such as 503 during an election, so this reconnects by itself.
 * Hidden tabs disconnect, because all tabs share six HTTP/1.1 connections.
 */
export function useEventStream<T>({ key, url, event, onData, onError }: Options<T>) {
  const hidden = useSyncExternalStore(watchVisibility, () => document.hidden);
  const currentUrl = useEffectEvent(url);
  const receive = useEffectEvent(onData);
  const reportError = useEffectEvent(() => onError?.());
  useEffect(() => {
    if (key === false || hidden) return;
    let source: EventSource;
    let timer: number | undefined;
    function connect() {
      source = new EventSource(currentUrl());
      for (const name of event.split(" "))
        source.addEventListener(name, (message) => receive(parseJson(message.data) as T));
      source.addEventListener("end", () => source.close());
      source.addEventListener("error", () => {
        source.close();
        reportError();
        timer = window.setTimeout(connect, RECONNECT_MS);
      });
    }
    connect();
    return () => {
      source.close();
      clearTimeout(timer);
    };
  }, [key, event, hidden]);
}
