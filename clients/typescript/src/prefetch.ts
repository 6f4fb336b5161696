import { performance } from "./clock.js";

/**
 * An object, so that tests can change the values. A poll asks for the tasks that the slots will
 * start within `horizonMs`, up to `maxCount`. Those that get no slot in `waitMs` are released.
 */
export const PREFETCH = { horizonMs: 20, waitMs: 100, maxCount: 200 };
/** Limits the growth from poll to poll, because a few quick tasks prove little. */
const GROWTH = 4;
/** The weight of the latest handler in the mean run time. */
const WEIGHT = 0.1;

/** Estimates how many tasks to request beyond the free slots. The store decides which may wait. */
export class Forecast {
  #backlogCount = 0;
  #polledAt = 0;
  #meanRunMs?: number;

  constructor(private readonly concurrency: number) {}

  get extraCount(): number {
    if (this.#meanRunMs === undefined) return 0;
    const { horizonMs, maxCount } = PREFETCH;
    const growth = Math.min(horizonMs / (performance.now() - this.#polledAt), GROWTH);
    // Slow handlers that happen to end together would otherwise look quick.
    const capacity = (this.concurrency * horizonMs) / this.#meanRunMs;
    return Math.floor(Math.min(this.#backlogCount * growth, capacity, maxCount));
  }

  /** Note a reply. Only a reply that fills all free slots shows a backlog. */
  polled(count: number, freeCount: number): void {
    this.#backlogCount = count < freeCount ? 0 : count;
    this.#polledAt = performance.now();
  }

  /** Note the run time of a handler. */
  ran(ms: number): void {
    this.#meanRunMs = WEIGHT * ms + (1 - WEIGHT) * (this.#meanRunMs ?? ms);
  }

  /** Start again from the free slots, because extra tasks had to be released. */
  reset(): void {
    this.#backlogCount = 0;
  }
}
