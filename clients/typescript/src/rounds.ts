import { performance } from "./clock.js";

/**
 * An object, so that tests can change the values. A round pauses its topic for at most `aloneMs`.
 * When pauses add up to `aloneMs`, the tasks behind the suspects get a turn of `turnMs`. Rounds that
 * are more than `forgetMs` apart belong to different crashes.
 *
 * Another topic waits for `holdMs` if its next tasks are probably at risk, because a crash uses the
 * attempt of a task that is merely leased. Then the worker snoozes such tasks instead.
 */
export const ISOLATION = { aloneMs: 10_000, turnMs: 3_000, forgetMs: 60_000, holdMs: 3_000 };
/** Rounds have one suspect until this many are cleared, and then double. */
const SINGLE_COUNT = 10;

export interface Member {
  /** Return whether a crash now would cost this worker an attempt that the round protects. */
  isExposed(): boolean;
}

/** The rounds in which suspects run, one at a time in the process: a crash ends all its workers. */
export class Rounds {
  readonly members = new Set<Member>();
  isRunning = false;
  /** The tasks that may not start now. Suspects and last retries are fragile. */
  pauses: "all" | "fragile" | "none" = "none";
  /** The topic of the pause. In other topics, healthy tasks with attempts to spare continue. */
  topic: string | undefined;
  #clearedCount = 0;
  #pausedMs = 0;
  #beganAt = 0;
  #endedAt = 0;
  #turnEndsAt = 0;

  /** How many suspects a round may have, unless they are on their last attempt. */
  get width(): number {
    return Math.max(this.#clearedCount - SINGLE_COUNT + 2, 1);
  }

  /** Whether the tasks behind the suspects have their turn. */
  get isTurnOfOthers(): boolean {
    return performance.now() < this.#turnEndsAt;
  }

  begin(topic?: string): void {
    this.topic = topic;
    this.#beganAt = performance.now();
    if (this.#beganAt - this.#endedAt > ISOLATION.forgetMs) {
      this.#clearedCount = 0;
      this.#pausedMs = 0;
    }
    this.isRunning = true;
    this.pauses = this.#clearedCount ? "fragile" : "all";
  }

  endPause(): void {
    this.pauses = "none";
    this.topic = undefined;
    this.#pausedMs += performance.now() - this.#beganAt;
    if (this.#pausedMs < ISOLATION.aloneMs) return;
    this.#pausedMs = 0;
    this.#turnEndsAt = performance.now() + ISOLATION.turnMs;
  }

  /** `hasFrozen` says that a suspect blocked the event loop, which confirms the suspicion. */
  end(clearedCount: number, hasFrozen: boolean): void {
    this.isRunning = false;
    this.#endedAt = performance.now();
    this.#clearedCount = hasFrozen ? 0 : this.#clearedCount + clearedCount;
  }
}

// Global, because a program may load both the ES module and the CommonJS build.
const KEY = Symbol.for("ddq.rounds.1");

/** Add a worker to the rounds of the process. They start anew when all workers have left. */
export function join(member: Member): Rounds {
  const shared: Rounds | undefined = Reflect.get(globalThis, KEY);
  const rounds = shared?.members.size ? shared : new Rounds();
  Object.defineProperty(globalThis, KEY, { value: rounds, configurable: true });
  rounds.members.add(member);
  return rounds;
}
