import { performance } from "./clock.js";

/**
 * An object, so that tests can change the values. A poll asks for the tasks that the slots will
 * start within `horizonMs`, up to `maxCount`. Those that get no slot in `waitMs` are released.
 */
export const PREFETCH = { horizonMs: 20, waitMs: 100, maxCount: 200 };
/** Limits the growth from poll to poll, because a few quick tasks prove little. */
const GROWTH = 4;

/** Estimates how many tasks to request beyond the free slots. The store decides which may wait. */
export class Forecast {
  /** A handler that takes less than this is short. */
  readonly #shortMs: number;
  /** The short handlers that have ended since the last reply. */
  #shortCount = 0;
  #hasBacklog = false;
  #polledAt = 0;

  constructor(prefetch: boolean | undefined) {
    const { horizonMs, waitMs } = PREFETCH;
    this.#shortMs = prefetch === undefined ? horizonMs : prefetch ? waitMs : 0;
  }

  get extraCount(): number {
    if (!this.#hasBacklog) return 0;
    const { horizonMs, maxCount } = PREFETCH;
    const growth = Math.min(horizonMs / (performance.now() - this.#polledAt), GROWTH);
    return Math.floor(Math.min(this.#shortCount * growth, maxCount));
  }

  /** Note a reply. Only a reply that fills all free slots shows a backlog. */
  polled(count: number, freeCount: number): void {
    this.#hasBacklog = count >= freeCount;
    this.#shortCount = 0;
    this.#polledAt = performance.now();
  }

  /** Note the run time of a handler, and return whether it was short. */
  ran(ms: number): boolean {
    // Slow handlers that happen to end together would look like a high rate.
    const isShort = ms < this.#shortMs;
    if (isShort) this.#shortCount++;
    return isShort;
  }

  /** Start again from the free slots, because extra tasks had to be released. */
  reset(): void {
    this.#hasBacklog = false;
  }
}
