import { timestampDate } from "@bufbuild/protobuf/wkt";
import { parseJson, withToJson } from "./json.js";
import type { Task } from "./stubs/ddq/v1/task_pb.js";
import { checkMs } from "./time.js";

/** One attempt to run a task. A test can make one; the worker passes a {@link WorkerJob}. */
export interface Job {
  readonly id: string;
  /** Counts from 1. */
  readonly attempt: number;
  readonly payload: Uint8Array;
  /** Return the payload decoded as UTF-8. */
  text(): string;
  /** Has the headers, the due time and the other stored fields. */
  readonly task: Task;
  /**
   * Aborts when the lease is lost, `max_run` is over, or the grace period of a stop is over. From
   * then on returning does not ack the task, unless the handler has never read this field.
   *
   * A handler that ignores the signal keeps its lease until it or the process ends, so no retry starts
   * beside it. It loses its slot about 10 s after `max_run`, and runs on outside `concurrency`. Beyond
   * 100 such handlers, further ones keep their slots.
   */
  readonly signal: AbortSignal;
}

/** A job with its limits and a JSON reader. */
export interface RunningJob extends Job {
  /** The task does not start after this time. Set if it was enqueued with `expireAfterMs`. */
  readonly deadline: Date | undefined;
  /** Whether the retry policy allows no further attempt, so that a failure is final. */
  readonly isLastAttempt: boolean;
  /** Return the payload as {@link parseJson} reads it, with a bigint for an integer from 2^53 on. */
  json<T = unknown>(): T;
}

/** The job that the worker passes to a handler. */
export interface WorkerJob extends RunningJob {
  /**
   * Set the data that `client.wait` returns, which is stored with the ack. A string is stored as
   * UTF-8, and bytes are copied. The last call before the handler returns counts.
   *
   * An attempt that does not succeed stores nothing. A result of another type, or above 64 KiB or
   * the server's budget, is dropped, and the task still succeeds.
   */
  setResult(data: string | Uint8Array): void;
}

/**
 * Returning acks the task. Throwing fails the attempt, and the retry policy decides what follows.
 * A Retry, Snooze or DeadLetter that is returned counts as thrown.
 */
export type Handler<J extends Job = Job> = (job: J) => unknown;

/** `readSignal` is called when the handler reads `job.signal`. */
export function jobOf(
  task: Task,
  readSignal: () => AbortSignal,
  setResult: WorkerJob["setResult"],
): WorkerJob {
  const { id, attempt, payload } = task;
  return withToJson({
    id,
    attempt,
    payload,
    task,
    deadline: task.deadline && timestampDate(task.deadline),
    isLastAttempt: attempt >= (task.retryPolicy?.maxAttempts || Infinity),
    text: () => new TextDecoder("utf-8", { ignoreBOM: true }).decode(payload),
    json: () => parseJson(payload),
    setResult,
    get signal() {
      return readSignal();
    },
    // Plain JavaScript may combine the signal with its own.
    set signal(value) {
      Object.defineProperty(this, "signal", { value, writable: true });
    },
  });
}

/** A delay such as `resetTime - Date.now()` may just have passed, which must not cost an attempt. */
function atLeast(leastMs: number, delayMs: number): number {
  // Not for a string or null, which a comparison would convert.
  const hasPassed = typeof delayMs === "number" && delayMs <= leastMs;
  return checkMs("delayMs", hasPassed ? leastMs : delayMs, leastMs);
}

/**
 * Throw it to fail the attempt, and to retry after this delay instead of the policy's backoff. A
 * negative delay counts as 0.
 */
export class Retry extends Error {
  override name = "Retry";
  readonly delayMs: number;

  constructor(delayMs: number, message?: string, options?: { cause?: unknown }) {
    super(message, options);
    this.delayMs = atLeast(0, delayMs);
  }
}

/**
 * Throw it to run the task again after this delay, without using an attempt. A delay below 1 ms, or
 * a negative delay, counts as 1 ms.
 */
export class Snooze extends Error {
  override name = "Snooze";
  readonly delayMs: number;

  constructor(delayMs: number, reason?: string) {
    super(reason);
    this.delayMs = atLeast(1, delayMs);
  }
}

/** Throw it to make the task dead at once, because no retry can succeed. */
export class DeadLetter extends Error {
  override name = "DeadLetter";
}

// Not instanceof: a program may load both the ES module and the CommonJS build.
const KIND = Symbol.for("ddq.verdict");
for (const [value, { prototype }] of Object.entries({ Retry, Snooze, DeadLetter })) {
  Object.defineProperty(prototype, KIND, { value });
}

/** Return the request of a Retry, Snooze or DeadLetter, and undefined for any other value. */
export function verdictOf(value: unknown) {
  try {
    const kind: unknown = Reflect.get(Object(value), KIND);
    if (kind !== "Retry" && kind !== "Snooze" && kind !== "DeadLetter") return undefined;
    const { delayMs, message } = value as Retry;
    return { kind, message, delayMs: kind === "DeadLetter" ? undefined : delayMs };
  } catch {
    // A proxy may throw on any access.
    return undefined;
  }
}
