import { type Duration, durationMs, timestampMs } from "@bufbuild/protobuf/wkt";
import { performance } from "./clock.js";
import type { Connection } from "./connection.js";
import { ERROR_MAX_LENGTH, errorText } from "./error-text.js";
import { Code, DdqError, RejectedError } from "./errors.js";
import { verdictOf } from "./job.js";
import type { CallOptions } from "./options.js";
import type { Result } from "./result.js";
import type { LeasedTask } from "./stubs/ddq/v1/delay_queue_service_pb.js";
import type { Receipt, Task } from "./stubs/ddq/v1/task_pb.js";
import { duration } from "./time.js";

/** A lease counts as lost this long before it expires, since a failover can move the store's clock. */
const CLOCK_SKEW_MS = 1_000;
export const REQUEST_MAX_MS = 60_000;
/** Ends the last error of an attempt that may not be to blame. Workers of all languages read it. */
export const BLOCKED_NOTE = "\nthe event loop was blocked, by this task or another";

/**
 * The right to one attempt: its times, and the requests that end it without an ack.
 *
 * Times are those of performance.now(), so no two machines' clocks are compared. They count from
 * the sending of a request, because its reply may be read late.
 */
export class Lease {
  readonly task: Task;
  readonly name: string;
  readonly reference;
  readonly receivedAt = performance.now();
  /** The topic's `max_run`. */
  readonly maxRunMs: number;
  /** The length of the last grant. */
  durationMs = 0;
  renewAt = 0;
  lostAt = 0;
  /** Set after the handler has run. It "froze" if it outlasted the lease or blocked past max_run. */
  run?: "ended" | "froze";
  /** Set by the handler, and sent only with an ack. */
  result?: Result;
  readonly #connection: Connection;
  #refusal?: Error;
  #grantedAt = -Infinity;
  #deadlineAt = Infinity;

  /** `isExtra` marks a prefetched task, for which the worker had no free slot. */
  constructor(
    connection: Connection,
    leased: LeasedTask,
    sentAt: number,
    readonly isExtra = false,
  ) {
    this.task = leased.task as Task;
    this.name = `${this.task.topic}/${this.task.id}`;
    this.reference = { topic: this.task.topic, id: this.task.id, leaseToken: leased.leaseToken };
    this.maxRunMs = leased.maxRun ? durationMs(leased.maxRun) : Infinity;
    this.#connection = connection;
    this.granted(sentAt, leased.leaseRemaining, leased.receipt);
  }

  get leftMs(): number {
    return Math.max(this.lostAt - performance.now(), 0);
  }

  /** Whether neither the lease nor the task's deadline can have passed. */
  get mayStart(): boolean {
    return performance.now() < Math.min(this.lostAt, this.#deadlineAt);
  }

  /** Whether the lease may be too old to start without a heartbeat. */
  get mayBeLate(): boolean {
    return performance.now() >= Math.min(this.renewAt, this.#deadlineAt);
  }

  get isLastAttempt(): boolean {
    return this.task.attempt === this.task.retryPolicy?.maxAttempts;
  }

  /** Whether a worker crashed or froze during the previous attempt. */
  get followsCrash(): boolean {
    const { attempt, lastError } = this.task;
    // The text is written by reap.lua.
    const expired = lastError === `the lease of attempt ${attempt - 1} expired`;
    return attempt > 1 && (expired || lastError.endsWith(BLOCKED_NOTE));
  }

  /** Give the task back without using an attempt. Retry while the lease lasts: expiry uses one. */
  async release(signal: AbortSignal): Promise<void> {
    const send = (each: CallOptions) => this.#connection.stub.release(this.reference, each);
    const timeoutMs = Math.max(this.leftMs, REQUEST_MAX_MS);
    await this.#connection.call(`Release ${this.name}`, send, { timeoutMs, signal });
  }

  /** Give the task back for `delayMs` without using an attempt. */
  async snooze(delayMs: number, text: string, options: CallOptions): Promise<void> {
    const reason = text.slice(0, ERROR_MAX_LENGTH);
    const request = { ...this.reference, delay: delayOf(delayMs), reason };
    const send = (each: CallOptions) => this.#connection.stub.snooze(request, each);
    await this.#connection.call(`Snooze ${this.name}`, send, options);
  }

  /** End the attempt as the handler's exception asks. */
  async fail(thrown: unknown, options: CallOptions): Promise<void> {
    const { kind, delayMs, message = "" } = verdictOf(thrown) ?? {};
    const error = errorText(thrown);
    const nack = (delayMs?: number) => {
      this.#connection.warn(`${this.name} failed in attempt ${this.task.attempt}: ${error}`);
      const verdict = { error, delay: delayOf(delayMs), deadLetter: kind === "DeadLetter" };
      const request = { ...this.reference, verdict };
      const send = (each: CallOptions) => this.#connection.stub.nack(request, each);
      return this.#connection.call(`Nack ${this.name}`, send, options);
    };
    try {
      await (kind === "Snooze" ? this.snooze(delayMs as number, message, options) : nack(delayMs));
    } catch (rejection) {
      if (delayMs === undefined || !(rejection instanceof DdqError)) throw rejection;
      // The lease still holds after these two, so the attempt fails in the ordinary way.
      const atLimit = rejection.reason === "SNOOZE_LIMIT";
      if (!atLimit && rejection.code !== Code.InvalidArgument) throw rejection;
      this.#connection.warn(rejection.message);
      await nack(atLimit ? delayMs : undefined);
    }
  }

  /** Note a failed extension. Unless it ends the lease, the next one is due soon. */
  refused(error: Error): void {
    this.#refusal = error;
    if (isLoss(error)) this.lostAt = 0;
    else this.renewAt = performance.now() + Math.min(this.durationMs / 20, 250);
  }

  lossError(): Error {
    const message = "the lease ran out before a reply was read";
    const failure = { code: Code.DeadlineExceeded, reason: "TRANSPORT_ERROR", message };
    return this.#refusal ?? new RejectedError(`Extend ${this.name} failed`, failure);
  }

  /** Note the reply to a request that was sent at `at`, unless a later request has overtaken it. */
  granted(at: number, remaining: Duration | undefined, receipt: Receipt | undefined): void {
    if (at < this.#grantedAt) return;
    this.#grantedAt = at;
    const ms = remaining ? durationMs(remaining) : 0;
    this.#refusal = undefined;
    this.durationMs = ms;
    this.renewAt = at + ms / 3;
    this.lostAt = at + ms - Math.min(ms / 4, CLOCK_SKEW_MS);
    if (this.task.deadline && receipt?.storeTime) {
      this.#deadlineAt = at + timestampMs(this.task.deadline) - timestampMs(receipt.storeTime);
    }
  }
}

/** Return whether the server has said that the lease no longer holds. */
export function isLoss(error: unknown): boolean {
  const { reason, code } = error as DdqError;
  return reason === "LEASE_LOST" || code === Code.NotFound;
}

function delayOf(ms: number | undefined): Duration | undefined {
  return duration("delayMs", ms && Math.min(ms, 2 ** 53));
}
