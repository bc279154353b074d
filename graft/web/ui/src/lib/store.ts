import { useSyncExternalStore } from "react";

/** Create a value that code outside React sets and components subscribe to. */
export function createStore<T>(value: T) {
  const listeners = new Set<() => void>();
  const get = () => value;
  function subscribe(listener: () => void) {
    listeners.add(listener);
    return () => void listeners.delete(listener);
  }
  function set(next: T) {
    value = next;
    listeners.forEach((listener) => listener());
  }
  const useValue = () => useSyncExternalStore(subscribe, get);
  return { get, set, useValue };
}
