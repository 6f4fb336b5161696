import { after } from "./clock.js";
import { atMost } from "./time.js";

/** More reads would queue in the server, ahead of tasks. */
const IN_FLIGHT = 8;
/** A slower read no longer counts, so a hung shard or a distant server still allows 800 reads/s. */
const TURN_MS = 10;

/** Limits the reads in flight for all waiters of a client. */
export class ReadTurns {
  readonly #running = new Set<() => void>();
  readonly #waiting = new Set<() => void>();

  /** Run `read` at its turn, but no later than after `waitMs`, or when `signal` aborts. */
  async run<T>(read: () => Promise<T>, waitMs: number, signal: AbortSignal): Promise<T> {
    let start = () => {};
    const turn = new Promise<void>((resolve) => {
      start = resolve;
    });
    this.#waiting.add(start);
    this.#advance();
    await atMost(waitMs, turn, signal);
    this.#waiting.delete(start);
    const end = () => {
      timer.cancel();
      this.#running.delete(start);
      this.#advance();
    };
    const timer = after(TURN_MS, end);
    return read().finally(end);
  }

  #advance(): void {
    for (const start of this.#waiting) {
      if (this.#running.size >= IN_FLIGHT) return;
      this.#waiting.delete(start);
      this.#running.add(start);
      start();
    }
  }
}
