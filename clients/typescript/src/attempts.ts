import { Code, ConnectError } from "@connectrpc/connect";
import { after } from "./clock.js";
import type { CallOptions } from "./options.js";
import { afterReading, onAbort, spanText } from "./time.js";

/**
 * An object, so that tests can change the values. `baseMs` exceeds the server's store timeout, so
 * that a live server answers first. An attempt has a limit only if `retryMs` remain after that.
 */
export const ATTEMPT_LIMIT = { baseMs: 6_000, bytesPerSecond: 16_384, retryMs: 3_000 };
/** Takes an attempt's number through Connect to its stream. It is not sent. */
export const ATTEMPT_HEADER = "ddq-attempt";
// The grpc-timeout header has at most eight digits.
const TIMEOUT_MAX_MS = 99_999_999;

interface Attempt {
  /** The time that the call has left. */
  leftMs: number;
  /** How long the server may hold the request on purpose. */
  waitMs: number;
  bytes: number;
  /** How many earlier attempts of the call were overdue. */
  overdueCount: number;
  signal: AbortSignal;
  /** Return whether to cut the attempt. Otherwise it stays open. */
  onOverdue(silence: ConnectError): boolean;
}

/** Notices unanswered attempts: a proxy answers the pings, also for a server that hangs. */
export class Attempts {
  /** Whether ddq has ever answered, which shows that the address is right. */
  hasSucceeded = false;
  #bytesInFlight = 0;
  #count = 0;
  readonly #limits = new Map<unknown, () => void>();

  async run<Reply>(
    { leftMs, waitMs, bytes, overdueCount, signal, onOverdue }: Attempt,
    send: (options: CallOptions & { headers: Record<string, string> }) => Promise<Reply>,
  ): Promise<Reply> {
    const controller = new AbortController();
    const forget = onAbort(signal, (reason) => controller.abort(reason));
    const id = String(++this.#count);
    const { baseMs, bytesPerSecond, retryMs } = ATTEMPT_LIMIT;
    this.#bytesInFlight += bytes;
    const limitMs =
      waitMs + (baseMs + (1_000 * this.#bytesInFlight) / bytesPerSecond) * 2 ** overdueCount;
    let silence: ConnectError | undefined;
    const expire = () => {
      const error = new ConnectError(`no reply within ${spanText(limitMs)}`, Code.DeadlineExceeded);
      if (!onOverdue(error)) return;
      silence = error;
      controller.abort();
    };
    if (limitMs + retryMs <= leftMs) this.#limits.set(id, afterReading(limitMs, expire));
    // Each attempt states the whole deadline, from which the server derives the same not_after.
    const timeoutMs = Math.min(Math.max(Math.ceil(leftMs), 1), TIMEOUT_MAX_MS);
    // Connect's own timeout would follow a test's fake timers.
    const timeout = after(timeoutMs, () =>
      controller.abort(new ConnectError("the operation timed out", Code.DeadlineExceeded)),
    );
    try {
      return await send({
        signal: controller.signal,
        headers: { [ATTEMPT_HEADER]: id, "grpc-timeout": `${timeoutMs}m` },
      });
    } catch (error) {
      throw silence ?? error;
    } finally {
      timeout.cancel();
      this.#bytesInFlight -= bytes;
      this.liftLimit(id);
      forget();
    }
  }

  /** Call this when a reply begins, since its download may be slow. */
  liftLimit(id: unknown): void {
    this.#limits.get(id)?.();
    this.#limits.delete(id);
  }
}
