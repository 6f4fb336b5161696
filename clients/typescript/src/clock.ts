// Real time, also while an application's test fakes it: the server and the network do not follow
// a fake clock. Other modules take their timers and `performance` from here.
import { Socket } from "node:net";
import { performance as real } from "node:perf_hooks";
import { scheduler } from "node:timers/promises";
import { MessageChannel } from "node:worker_threads";

const realNow: () => number = Object.getPrototypeOf(real).now.bind(real);
/** Fake clocks replace the global of this name, and Sinon then shadows `now` of the original too. */
export const performance = {
  now: (): number => (Object.is(globalThis.performance, real) ? real.now() : realNow()),
};

const DELAY_MAX_MS = 2 ** 31 - 1;
/** Real time for I/O to finish, when only one of a real and a fake clock has passed a limit. */
const SLACK_MS = 1_000;

export interface Timer {
  cancel(): void;
}

/**
 * Like setTimeout, which would fire at once for more than 24 days. Without `ref`, the timer does
 * not keep the process alive.
 */
export function after(ms: number, callback: () => void, { ref = true } = {}): Timer {
  const delayMs = Math.min(Math.max(ms, 1), DELAY_MAX_MS);
  // A test may fake the timers before this timer is cancelled.
  const clear = clearTimeout;
  if (isFake(setTimeout, "setTimeout") || isFake(clear, "clearTimeout"))
    return socketTimer(delayMs, callback, ref);
  const timer = setTimeout(callback, delayMs);
  if (!ref) timer.unref();
  return { cancel: () => clear(timer) };
}

/** For the limits of a handler, which a test may also reach by advancing its fake timers. */
export function afterEitherClock(ms: number, callback: () => void): Timer {
  if (!isFake(setTimeout, "setTimeout")) return after(ms, callback);
  const cancel = () => {
    clearTimeout(fake);
    fallback.cancel();
  };
  const fire = () => {
    cancel();
    callback();
  };
  const fallback = after(ms + SLACK_MS, fire);
  const fake = setTimeout(fire, Math.min(ms, DELAY_MAX_MS));
  return { cancel };
}

/**
 * Call back soon after a test has advanced a fake `performance` by `ms`. The slack lets a healthy
 * call finish, since the test may have advanced the clock for its own timers.
 */
export function afterFakeClock(ms: number, callback: () => void): Timer | undefined {
  if (
    Object.is(globalThis.performance, real) ||
    !isFake(setTimeout, "setTimeout") ||
    ms > DELAY_MAX_MS
  )
    return undefined;
  let slack: Timer | undefined;
  const fake = setTimeout(() => {
    slack = after(SLACK_MS, callback);
  }, ms);
  const cancel = () => {
    clearTimeout(fake);
    slack?.cancel();
  };
  return { cancel };
}

/** Wait for the next turn of the event loop, like setImmediate. */
export function nextTurn(): Promise<void> {
  return scheduler.yield();
}

/** Wait until the pending promise callbacks have run. */
export function nextTick(): Promise<void> {
  if (isFake(process.nextTick, "nextTick")) return nextTurn();
  return new Promise((resolve) => process.nextTick(resolve));
}

/** A wrapper that counts as a fake by mistake only costs speed. Sinon's fakes have a `clock`. */
function isFake(schedule: { name: string }, name: string): boolean {
  return schedule.name !== name || "clock" in schedule;
}

/**
 * Use the idle timeout of an unconnected socket, which no fake reaches. Saving setTimeout at import
 * would not do: a test may have replaced it by then, in node:timers too.
 */
function socketTimer(ms: number, callback: () => void, ref: boolean): Timer {
  // An open port keeps the process alive, which an idle timeout does not.
  const port = ref ? new MessageChannel().port1 : undefined;
  port?.ref();
  const cancel = () => {
    // If node:net was loaded under fake timers, it cannot clear its timeout.
    socket.removeAllListeners("timeout").setTimeout(0);
    port?.close();
  };
  const socket = new Socket().setTimeout(ms, () => {
    cancel();
    callback();
  });
  return { cancel };
}
