import { ATTEMPT_LIMIT } from "./attempts.js";
import { after, type Timer } from "./clock.js";
import { Code, type Failure, hasSameContent } from "./errors.js";
import { afterReading, onAbort } from "./time.js";

/** The outcome of one item. `mayRetry` also covers a token that was rotated meanwhile. */
export type Outcome<Reply> =
  { reply: Reply; failure?: undefined } | { failure: Failure; mayRetry: boolean };

/** The kinds of an item's outcome. The highest among the copies counts. */
const RANK = { retryable: 0, refusedByProxy: 1, rejected: 2, alreadyDone: 3, conclusive: 4 };

interface Hedge<Reply> {
  send(signal: AbortSignal, onOverdue: (silence: Failure) => void): Promise<Outcome<Reply>[]>;
  /** Return the pause before the next copy, or undefined if that could not finish. */
  planRetry(failures: Failure[]): number | undefined;
  signal: AbortSignal;
  readOnly?: boolean;
}

/**
 * Send a copy of an overdue request, keep the earlier copies open, and combine their answers.
 * The copies may run in any order, and only the first to run has an effect, so an answer that shows
 * no effect is final only when all have answered. The retry loop sees one attempt.
 */
export async function hedged<Reply>({ send, planRetry, signal, readOnly }: Hedge<Reply>) {
  const controller = new AbortController();
  const forget = onAbort(signal, (reason) => controller.abort(reason));
  let best: Outcome<Reply>[] = [];
  let [openCount, newest, wantsCopy] = [0, 0, true];
  let resend: Timer | undefined;
  let stopWaiting: (() => void) | undefined;
  try {
    await new Promise<void>((finish, fail) => {
      const start = () => {
        if (!wantsCopy) return;
        const number = newest;
        openCount++;
        send(controller.signal, (silence) => follow(number, [silence]))
          .then((outcomes) => review(number, outcomes))
          .catch(fail);
      };
      const follow = (number: number, failures: Failure[]) => {
        if (number !== newest || !wantsCopy || signal.aborted) return;
        newest++;
        const pauseMs = planRetry(failures);
        if (pauseMs !== undefined) resend = after(pauseMs, start);
      };
      const review = (number: number, outcomes: Outcome<Reply>[]) => {
        if (controller.signal.aborted && !signal.aborted) return;
        best = best.length ? outcomes.map((each, at) => better(best[at], each)) : outcomes;
        if (!--openCount) return finish();
        const ranks = best.map((each) => rank(each, readOnly));
        const allAre = (wanted: number) => ranks.every((each) => each === wanted);
        if (allAre(RANK.conclusive)) return finish();
        const failures = outcomes.flatMap(({ failure }) => failure ?? []);
        if (allAre(RANK.retryable)) return follow(number, failures);
        wantsCopy = false;
        // A hung server must not withhold a success for the whole timeout. After a rejection,
        // giving up before the deadline could only yield an unknown outcome.
        if (!allAre(RANK.rejected)) stopWaiting ??= afterReading(ATTEMPT_LIMIT.baseMs, finish);
      };
      start();
    });
    return openCount ? best.map(inDoubt) : best;
  } finally {
    resend?.cancel();
    stopWaiting?.();
    forget();
    if (openCount) controller.abort();
  }
}

function rank(outcome: Outcome<unknown>, readOnly = false): number {
  if (!outcome.failure) {
    const { created, alreadyCancelled } = Object(Object(outcome.reply).result);
    return created === false || alreadyCancelled ? RANK.alreadyDone : RANK.conclusive;
  }
  if (hasSameContent(outcome.failure)) return RANK.alreadyDone;
  if (outcome.mayRetry) return RANK.retryable;
  if (readOnly || outcome.failure.code === Code.InvalidArgument) return RANK.conclusive;
  return outcome.failure.reason === "TRANSPORT_ERROR" ? RANK.refusedByProxy : RANK.rejected;
}

function better<Reply>(earlier: Outcome<Reply>, later: Outcome<Reply>): Outcome<Reply> {
  const [winner, loser] = rank(earlier) > rank(later) ? [earlier, later] : [later, earlier];
  return loser.failure?.definite ? winner : inDoubt(winner);
}

/** Mark a failure as indefinite, because another copy may have had an effect. */
function inDoubt<Reply>(outcome: Outcome<Reply>): Outcome<Reply> {
  if (!outcome.failure) return outcome;
  return { ...outcome, failure: { ...outcome.failure, definite: false } };
}
