import { after } from "./clock.js";
import { atMost } from "./time.js";

/** More reads would queue in the server, ahead of tasks. */
const IN_FLIGHT = 8;
/** A slower read no longer counts, unless reads are piling up. */
const TURN_MS = 10;
const TURN_MAX_MS = 1_000;
/** Reads in flight that may wait on the server. Further waiters pause between their reads. */
const HELD_MAX = 64;

/**
 * Limits the reads in flight for all waiters of a client.
 *
 * A slow read loses its turn, so that a hung shard does not block the other waiters. On a busy
 * server all reads are slow, and they would pile up. So a turn lasts longer with each read that has
 * begun since the newest read that got a response, which shows how far the server has come.
 */
export class ReadTurns {
  readonly #running = new Set<() => void>();
  readonly #waiting = new Set<() => void>();
  #held = 0;
  #begun = 0;
  #responded = 0;

  /**
   * Run `read` at its turn, but no later than after `waitMs`, or when `signal` aborts. Its argument
   * says whether it may wait on the server.
   */
  async run<T>(
    read: (mayWait: boolean) => Promise<T>,
    waitMs: number,
    signal: AbortSignal,
  ): Promise<T> {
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
    const isHeld = this.#held < HELD_MAX;
    if (isHeld) this.#held++;
    else this.#begun++;
    const number = this.#begun;
    const backlog = Math.max(1, (number - this.#responded) / IN_FLIGHT);
    const timer = after(Math.min(TURN_MS * backlog ** 2, TURN_MAX_MS), end);
    try {
      const response = await read(isHeld);
      this.#responded = Math.max(this.#responded, number);
      return response;
    } finally {
      if (isHeld) this.#held--;
      end();
    }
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
