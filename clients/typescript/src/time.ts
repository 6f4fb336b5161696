import { once } from "node:events";
import { type Duration, durationFromMs } from "@bufbuild/protobuf/wkt";
import { after, type Timer } from "./clock.js";

const STEP_MS = 500;

/** Wait for `ms`. Return false if `signal` aborts first. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<boolean> {
  await atMost(ms, new Promise(() => {}), signal);
  return !signal?.aborted;
}

/**
 * Like `after`, but count only the time in which the event loop can read replies: a block of any
 * length counts as one step. Return a function that cancels the callback.
 */
export function afterReading(ms: number, callback: () => void): () => void {
  let timer: Timer;
  const step = (leftMs: number) => {
    const next = () => step(leftMs - STEP_MS);
    timer = leftMs > 0 ? after(Math.min(leftMs, STEP_MS), next) : after(1, callback);
  };
  step(ms);
  return () => timer?.cancel();
}

export function checkMs(name: string, ms: number, least = 0): number {
  if (Number.isFinite(ms) && ms >= least) return ms;
  const given = typeof ms === "string" ? `the string "${ms}"` : ms;
  throw new RangeError(`${name} is ${given}; give a number of milliseconds, at least ${least}`);
}

export function duration(name: string, ms: number | undefined): Duration | undefined {
  return ms === undefined ? undefined : durationFromMs(Math.ceil(checkMs(name, ms)));
}

export async function aborted(signal: AbortSignal): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

/** Wait for a promise, but at most for `ms` and until `signal` aborts. Then return undefined. */
export function atMost<T>(ms: number, promise: Promise<T>, signal?: AbortSignal, start = after) {
  let timer: Timer | undefined;
  let forget = () => {};
  const over = new Promise<undefined>((resolve) => {
    if (ms !== Infinity) timer = start(ms, () => resolve(undefined));
    forget = onAbort(signal, () => resolve(undefined));
  });
  return Promise.race([promise, over]).finally(() => {
    timer?.cancel();
    forget();
  });
}

/** Run `work` with a signal that aborts with any of `parents`, or when the work is over. */
export async function within<T>(
  parents: (AbortSignal | undefined)[],
  work: (signal: AbortSignal, abort: (reason?: unknown) => void) => Promise<T>,
): Promise<T> {
  if (parents.some((parent) => parent && !parent.addEventListener)) {
    throw new TypeError("signal is no AbortSignal; give the signal field of an AbortController");
  }
  const controller = new AbortController();
  const forgets = parents.map((parent) => onAbort(parent, (reason) => controller.abort(reason)));
  try {
    return await work(controller.signal, (reason) => controller.abort(reason));
  } finally {
    for (const forget of forgets) forget();
    controller.abort(OVER);
  }
}

// Shared, because the default reason costs a stack trace.
const OVER = new Error("the work is over");
type Callback = (reason: unknown) => void;
const CALLBACKS = new WeakMap<AbortSignal, Set<Callback>>();

/**
 * Call back once the signal has aborted, and return a function that cancels this. All callbacks
 * share one listener, because adding a listener takes longer with each one.
 */
export function onAbort(signal: AbortSignal | undefined, callback: Callback): () => void {
  if (signal?.aborted) callback(signal.reason);
  if (!signal || signal.aborted) return () => {};
  const callbacks = CALLBACKS.get(signal) ?? new Set();
  if (!CALLBACKS.has(signal)) {
    signal.addEventListener("abort", () => {
      for (const each of callbacks) each(signal.reason);
    });
    CALLBACKS.set(signal, callbacks);
  }
  callbacks.add(callback);
  return () => callbacks.delete(callback);
}

/** Format a duration as the Python worker does: 250ms, 1.5s, 1h30m. */
export function spanText(ms: number): string {
  if (ms < 10_000) return ms < 1_000 ? `${Math.round(ms)}ms` : `${Math.round(ms) / 1_000}s`;
  const counts = [ms / 86_400_000, (ms / 3_600_000) % 24, (ms / 60_000) % 60, (ms / 1_000) % 60];
  const parts = counts.flatMap((count, at) => (count < 1 ? [] : Math.floor(count) + "dhms"[at]));
  return parts.slice(0, 2).join("");
}
