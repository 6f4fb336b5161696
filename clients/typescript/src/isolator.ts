import { performance } from "./clock.js";
import type { Executor } from "./executor.js";
import type { Lease } from "./lease.js";
import type { Reporter } from "./reporter.js";
import { ISOLATION, join, type Member } from "./rounds.js";
import { atMost, sleep } from "./time.js";

/** A single crash rarely has a task as its cause, and must not make all retries sequential. */
const FIRST_SUSPECT_ATTEMPT = 3;
const CHECK_INTERVAL_MS = 5;
/** The snooze of a last attempt that is no suspect. */
const AT_RISK_DELAY_MS = 1_000;

/**
 * Runs the tasks that may have crashed or frozen a worker apart from other tasks.
 *
 * Such a task costs every task beside it an attempt. They all get the same backoff and meet again,
 * so they would die together. Suspects therefore run in rounds, singly at first; see ADR 022.
 */
export class Isolator implements Member {
  readonly #rounds = join(this);
  /** Limits a poll to the next round, because suspects come in groups. */
  #pollWidth = Infinity;
  /** Leases may be on their way that have no slot yet. */
  #isTaking = false;
  /** The last poll had a suspect or a last retry, so the next one probably has too. */
  #expectsFragile = false;
  /** The last poll had a last attempt, or there was no poll yet, as after a crash. */
  #expectsLast = true;
  #heldUntil = performance.now() + ISOLATION.holdMs;

  constructor(
    private readonly executor: Executor,
    private readonly reporter: Reporter,
    private readonly stop: AbortSignal,
    private readonly topic: string,
  ) {}

  /** Poll once, and start the leases or give them back. Return when the worker may take more. */
  async take(poll: (maxCount: number, allowsExtras: boolean) => Promise<Lease[]>): Promise<void> {
    await this.#until(() => !this.#isPaused);
    this.#isTaking = true;
    try {
      const width = this.#rounds.isTurnOfOthers ? Infinity : this.#pollWidth;
      let leases = await poll(width, this.#allowsExtras);
      this.#expectsFragile = leases.some(isFragile);
      this.#expectsLast = leases.some((lease) => lease.isLastAttempt);
      if (!this.#allowsExtras) {
        this.executor.releaseWaiting();
        this.executor.release(leases.filter((lease) => lease.isExtra));
        leases = leases.filter((lease) => !lease.isExtra);
      }
      await this.#deliver(leases);
    } finally {
      this.#isTaking = false;
    }
  }

  leave(): void {
    this.#rounds.members.delete(this);
  }

  isExposed(): boolean {
    const isProtected = (lease: Lease) => this.#isAtRisk(lease);
    const mayStartMore = this.#isTaking || this.executor.hasWaiting;
    return (mayStartMore && this.#isPaused) || this.executor.leases.some(isProtected);
  }

  #isAtRisk(lease: Lease): boolean {
    if (isFragile(lease)) return true;
    return this.#rounds.pauses === "all" && (!this.#isPauseElsewhere || lease.isLastAttempt);
  }

  /** Near a suspect a crash is likely, and would cost every waiting task an attempt. */
  get #allowsExtras(): boolean {
    return !this.#expectsFragile && !this.#rounds.isRunning;
  }

  get #isPauseElsewhere(): boolean {
    return (this.#rounds.topic ?? this.topic) !== this.topic;
  }

  get #isPaused(): boolean {
    const { pauses } = this.#rounds;
    if (this.#isPauseElsewhere) {
      const isRisky = this.#expectsFragile || (pauses === "all" && this.#expectsLast);
      return isRisky && performance.now() < this.#heldUntil;
    }
    return pauses === "all" || (pauses === "fragile" && this.#expectsFragile);
  }

  async #deliver(leases: Lease[]): Promise<void> {
    const rounds = this.#rounds;
    if (this.#isPauseElsewhere && !this.stop.aborted) return this.#keepApart(leases);
    if (this.#isPaused || this.stop.aborted) return this.executor.release(leases);
    const suspects = leases.filter(isSuspect);
    if (suspects.length && !rounds.isRunning && !rounds.isTurnOfOthers)
      return this.#isolate(leases);
    const others = leases.filter((lease) => !isSuspect(lease));
    if (others.length) this.#pollWidth = Infinity;
    // If released, a suspect would come back at once, ahead of the tasks that can run.
    const delayMs = rounds.isRunning ? ISOLATION.aloneMs : ISOLATION.turnMs;
    const postponing = suspects.map((lease) => this.reporter.postpone(lease, delayMs));
    await this.executor.start(others);
    const isGone = await Promise.all(postponing);
    const kept = suspects.filter((_, at) => !isGone[at]);
    if (!kept.length || this.#isPaused) return this.executor.release(kept);
    // Better to run beside a slow suspect than to lose the attempt without running.
    await (rounds.isRunning ? this.executor.start(kept) : this.#isolate(kept));
  }

  /** Give back the tasks at risk during the pause of another topic, and start the others. */
  async #keepApart(leases: Lease[]): Promise<void> {
    const atRisk = leases.filter((lease) => this.#isAtRisk(lease));
    const healthy = leases.filter((lease) => !this.#isAtRisk(lease));
    if (healthy.length) this.#pollWidth = Infinity;
    if (atRisk.length && performance.now() > this.#heldUntil + ISOLATION.aloneMs)
      this.#heldUntil = performance.now() + ISOLATION.holdMs;
    if (this.#isPaused) this.executor.release(atRisk.splice(0));
    const postponing = atRisk.map((lease) =>
      this.reporter.postpone(lease, isSuspect(lease) ? ISOLATION.aloneMs : AT_RISK_DELAY_MS),
    );
    await this.executor.start(healthy);
    const isGone = await Promise.all(postponing);
    // A task that cannot be snoozed would come back at once after a release.
    await this.executor.start(atRisk.filter((_, at) => !isGone[at]));
  }

  /** Run a round with suspects among these leases, and return when its pause is over. */
  async #isolate(leases: Lease[]): Promise<void> {
    const { executor, reporter } = this;
    const rounds = this.#rounds;
    rounds.begin(this.topic);
    this.#heldUntil = -Infinity;
    const suspects = leases.filter(isSuspect);
    const [first] = suspects;
    // A crash would make dead letters of all last attempts in a group.
    const group = first.isLastAttempt
      ? [first]
      : suspects.filter((lease) => !lease.isLastAttempt).slice(0, rounds.width);
    this.executor.release(leases.filter((lease) => !group.includes(lease)));
    this.#isTaking = false;
    const isSafe = () => ![...rounds.members].some((member) => member.isExposed());
    await this.#until(isSafe, Math.min(first.durationMs / 6, ISOLATION.aloneMs));
    for (const { name } of group) {
      reporter.warn(
        `${name} is isolated (run apart from other tasks), because a worker crashed or froze during its previous attempt`,
      );
    }
    await executor.start(group);
    const finished = executor.finished(group);
    const isOver = await atMost(
      ISOLATION.aloneMs,
      finished.then(() => true),
    );
    rounds.endPause();
    const ended = finished.then(() => {
      const runs = group.map(({ run }) => run);
      rounds.end(runs.filter(Boolean).length, runs.includes("froze"));
    });
    if (isOver) await ended;
    this.#pollWidth = first.isLastAttempt ? 1 : rounds.width;
  }

  /** Wait for a condition on other workers, but at most for `ms` and until this worker stops. */
  async #until(condition: () => boolean, ms = Infinity): Promise<void> {
    const end = performance.now() + ms;
    while (!condition() && !this.stop.aborted && performance.now() < end)
      await sleep(CHECK_INTERVAL_MS);
  }
}

function isSuspect({ task, followsCrash, isLastAttempt }: Lease): boolean {
  return followsCrash && (task.attempt >= FIRST_SUSPECT_ATTEMPT || isLastAttempt);
}

/** An only attempt does not count: its whole topic would wait, even for harmless suspects. */
function isFragile(lease: Lease): boolean {
  return (lease.isLastAttempt && lease.task.attempt > 1) || isSuspect(lease);
}
