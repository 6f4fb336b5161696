import type { Lease } from "./lease.js";

/** A start that takes this long shows a handler that blocks. A busy machine causes shorter delays. */
const BLOCKED_MS = 1_000;
/** Handlers start back to back for this long, which also limits the work whose results wait. */
const BURST_MS = 20;
/** How many handlers start singly in a new worker, and after a handler has blocked. */
const FIRST_SINGLE_COUNT = 16;
const BLOCKED_SINGLE_COUNT = 100;

/**
 * Decides whether the results so far must leave the process before the next handler starts.
 *
 * A handler that blocks the event loop holds back every unsent result, but a request per result
 * makes a worker several times slower. Handlers that have proved quick therefore start in bursts.
 * No I/O completes during a burst, so only the results of handlers that awaited no I/O wait for it,
 * and those of prefetched tasks.
 */
export class Pacer {
  #singleCount = FIRST_SINGLE_COUNT;
  #burstMs = 0;

  needsFlush({ followsCrash }: Pick<Lease, "followsCrash">): boolean {
    return followsCrash || this.#singleCount > 0 || this.#burstMs >= BURST_MS;
  }

  flushed(): void {
    this.#burstMs = 0;
  }

  /** Note how long a handler kept the event loop before it ended or first awaited I/O. */
  started(lease: Pick<Lease, "isLastAttempt"> & Partial<Lease>, ms: number): void {
    // The burst ends if a delayed ack could make the task dead, or hold up the next task of its key.
    this.#burstMs += lease.isLastAttempt || lease.task?.keyLimit ? BURST_MS : ms;
    this.#singleCount = ms > BLOCKED_MS ? BLOCKED_SINGLE_COUNT : Math.max(this.#singleCount - 1, 0);
  }
}
