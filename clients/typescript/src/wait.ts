import { afterFakeClock, performance } from "./clock.js";
import {
  Code,
  DdqError,
  isTransient,
  type NoResultError,
  ResultDroppedError,
  ResultMissingError,
  TaskCancelledError,
  TaskDeadError,
  TaskPendingError,
} from "./errors.js";
import type { CallOptions } from "./options.js";
import { DropCause, ResultStatus, type Task, TaskState, TaskView } from "./stubs/ddq/v1/task_pb.js";
import { checkMs, sleep, within } from "./time.js";
import type { ReadTurns } from "./turns.js";

export interface WaitOptions {
  /** How long to wait. With 0, the task is read once, for up to a second. */
  timeoutMs: number;
  /** Ends the wait early. Its reason becomes the error's `cause`. */
  signal?: AbortSignal;
}

/** Reads the task. The server may wait for the task's end for `waitMs`. */
type Read = (view: TaskView, options: CallOptions, waitMs: number) => Promise<Task>;

const PAUSE_MIN_MS = 20;
const PAUSE_MAX_MS = 1_000;
/** A long pause ends this long before the timeout. */
const LAST_READ_MS = 50;
const SINGLE_READ_MS = 1_000;
/** A larger payload is left out of further reads, and the result costs one more request. */
const POLLED_PAYLOAD_MAX_BYTES = 4 * 1024;

const DROP_TEXTS: Partial<Record<DropCause, string>> = {
  [DropCause.TOO_LARGE]: ": it exceeded 64 KiB; store the data elsewhere, and set a reference",
  [DropCause.NOT_ENCODED]: ": the worker could not encode the value; its log names the problem",
  [DropCause.OVER_BUDGET]:
    ": the budget for results was used up; raise the servers' --result-budget-bytes",
  [DropCause.REJECTED]:
    ": the ack was rejected with it; raise the proxy's limit for the size of a request",
};

/** Return the result of the task that `read` returns. `closed` aborts with the client. */
export function wait(
  read: Read,
  turns: ReadTurns,
  options: WaitOptions,
  closed: AbortSignal,
): Promise<Uint8Array> {
  const timeoutMs = checkMs("timeoutMs", options.timeoutMs);
  return within([options.signal, closed], (signal, end) => {
    const fakeLimit = afterFakeClock(timeoutMs, () => end(new Error("the wait timed out")));
    return poll(read, turns, timeoutMs, signal).finally(() => fakeLimit?.cancel());
  });
}

async function poll(
  read: Read,
  turns: ReadTurns,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<Uint8Array> {
  const beganAt = performance.now();
  const leftMs = () => Math.max(beganAt + (timeoutMs || SINGLE_READ_MS) - performance.now(), 0);
  let pending: Task | undefined;
  let outage: DdqError | undefined;
  /** Whether the pause before the next read has passed on the server. */
  let hasPaused = false;
  const readResult = async (mayWait: boolean): Promise<Task> => {
    const sentAt = performance.now();
    const waitMs = mayWait && timeoutMs ? serverWaitMs(sentAt - beganAt, leftMs()) : 0;
    const isLarge = pending && pending.payloadSizeBytes > POLLED_PAYLOAD_MAX_BYTES;
    const view = isLarge ? TaskView.BASIC : TaskView.FULL;
    const task = await read(view, { timeoutMs: leftMs(), signal }, waitMs);
    if (isLarge && task.resultStatus === ResultStatus.KEPT) {
      return read(TaskView.FULL, { timeoutMs: leftMs(), signal }, 0);
    }
    hasPaused = waitMs > 0 && performance.now() - sentAt >= waitMs;
    return task;
  };
  do {
    hasPaused = false;
    try {
      const task = await turns.run(readResult, timeoutMs && leftMs(), signal);
      if (task.result) return task.result;
      if (task.state >= TaskState.SUCCEEDED) throw endedWithoutResult(task);
      [pending, outage] = [task, undefined];
    } catch (error) {
      if (!(error instanceof DdqError && isTransient(error))) throw error;
      // A later read has little time left, and its timeout would hide the cause.
      outage ??= error;
    }
    if (timeoutMs && !hasPaused)
      await sleep(pauseMs(performance.now() - beganAt, leftMs()), signal);
  } while (timeoutMs && leftMs() && !signal.aborted);
  if (!pending)
    throw signal.aborted ? Object.assign(outage as Error, { cause: signal.reason }) : outage;
  const code = signal.aborted ? Code.Canceled : Code.DeadlineExceeded;
  // A read with the same code was merely cut short by the end of the wait.
  const note = outage && outage.code !== code ? `; the last read failed: ${outage.message}` : "";
  throw new TaskPendingError(pending, {
    code,
    reason: "TASK_PENDING",
    message: `the task was still ${TaskState[pending.state]}; wait again, or check the topic's workers${note}`,
    cause: signal.reason ?? outage,
  });
}

/** The pause grows with the time waited, so that polling delays a result by at most a half. */
export function pauseMs(waitedMs: number, leftMs: number): number {
  const longestMs = Math.min(waitedMs / 2, PAUSE_MAX_MS, leftMs - LAST_READ_MS);
  const ms = Math.max(longestMs, PAUSE_MIN_MS * 1.25) * (1 - Math.random() / 5);
  // A timer can fire 2 ms early, which would start a read that cannot finish.
  return ms + PAUSE_MIN_MS / 2 < leftMs ? ms : leftMs + 2;
}

/** Return the part of a pause that a read asks the server to wait, or 0 near the timeout. */
function serverWaitMs(waitedMs: number, leftMs: number): number {
  if (leftMs < 4 * PAUSE_MIN_MS) return 0;
  return Math.floor(Math.min(pauseMs(waitedMs, leftMs), leftMs / 4));
}

function endedWithoutResult(task: Task): NoResultError {
  const because = (reason: string, message: string) => ({
    code: Code.FailedPrecondition,
    reason,
    message,
  });
  if (task.state === TaskState.DEAD) {
    return new TaskDeadError(task, because("TASK_DEAD", `the task is dead: ${task.lastError}`));
  }
  if (task.state !== TaskState.SUCCEEDED) {
    const message = `the task is ${TaskState[task.state]}`;
    return new TaskCancelledError(task, because("TASK_CANCELLED", message));
  }
  if (task.resultStatus === ResultStatus.DROPPED) {
    const why = DROP_TEXTS[task.dropCause ?? 0] ?? "; the worker's log says why";
    const message = `the task succeeded, but its result was dropped${why}`;
    return new ResultDroppedError(task, because("RESULT_DROPPED", message));
  }
  const message = "the task succeeded; set a result in the handler";
  return new ResultMissingError(task, because("RESULT_MISSING", message));
}
