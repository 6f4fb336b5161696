import type { ClientHttp2Stream } from "node:http2";
import {
  type Client,
  Code as CodeNumber,
  ConnectError,
  createClient,
  type Transport,
} from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";
import { type AccessOptions, loadAccess } from "./access.js";
import { ATTEMPT_HEADER, Attempts } from "./attempts.js";
import { Channel } from "./channel.js";
import { afterFakeClock, nextTurn, performance, type Timer } from "./clock.js";
import { Context } from "./context.js";
import {
  Code,
  DdqError,
  type Failure,
  failureOf,
  lostStore,
  OutcomeUnknownError,
  RejectedError,
} from "./errors.js";
import { Gate } from "./gate.js";
import { hedged, type Outcome } from "./hedge.js";
import type { CallOptions } from "./options.js";
import { Session } from "./session.js";
import { DelayQueueService } from "./stubs/ddq/v1/delay_queue_service_pb.js";
import { atMost, checkMs, sleep, within } from "./time.js";

export interface ClientOptions extends AccessOptions {
  /** The time limit of a call with all its retries. Default 60,000. */
  timeoutMs?: number;
  /** Gets retries, failed handlers and lost leases. Default `console`. */
  logger?: { warn(message: string): void };
}

interface RetryOptions extends CallOptions {
  /** The call's errors are rejections, whatever became of its other attempts. */
  readOnly?: boolean;
  /** The size of the request. A large request waits only for other large requests. */
  bytes?: number;
  /** How long the server may hold the request on purpose. */
  waitMs?: number;
  /** The call waits behind no other. If it times out, later calls use a new connection. */
  heartbeat?: boolean;
}

const UPLOAD_MIN_BYTES = 64 * 1024;
const CALLS_MAX_COUNT = 100;
const UPLOADS_MAX_COUNT = 8;
const FLUSH_MAX_MS = 1_000;
/**
 * No retry starts with less time than this, or than a tenth of a short timeout. Such a retry would
 * time out, and turn a rejection into an unknown outcome.
 */
const LAST_RETRY_MS = 100;

/** What the attempts of one call share. */
interface CallState {
  deadline: number;
  bytes: number;
  waitMs: number;
  heartbeat?: boolean;
  overdueCount: number;
}

/** One HTTP/2 connection to ddq, and the retries of the calls on it. */
export class Connection {
  readonly transport: Transport;
  readonly stub: Client<typeof DelayQueueService>;
  readonly timeoutMs: number;
  readonly warn: (message: string) => void;
  readonly #access;
  readonly #closed = new AbortController();
  readonly #options: ClientOptions;
  readonly #calls = new Gate(CALLS_MAX_COUNT);
  readonly #channel: Channel;
  readonly #attempts: Attempts;
  readonly #heartbeats = new Gate(Infinity);
  readonly #uploads = new Gate(UPLOADS_MAX_COUNT);
  /** One promise per request that is not written completely. */
  readonly #writes = new Set<Promise<void>>();
  #isFlushed = true;

  constructor(options: ClientOptions, access = loadAccess(options), attempts = new Attempts()) {
    this.#options = options;
    this.timeoutMs = checkMs("timeoutMs", options.timeoutMs ?? 60_000, 1);
    this.warn = (message) => {
      try {
        new Context().run(() => (options.logger ?? console).warn(`ddq: ${message}`));
      } catch {
        // A broken logger must not keep a result from being reported.
        console.warn(`ddq: ${message}`);
      }
    };
    this.#access = access;
    this.#attempts = attempts;
    this.#channel = new Channel(access, this.closed);
    this.transport = createGrpcTransport({
      baseUrl: this.#access.origin,
      sessionManager: {
        authority: this.#access.origin,
        request: async (method, path, { [ATTEMPT_HEADER]: id, ...headers }) => {
          const stream = await this.#channel.request({
            ...headers,
            ":method": method,
            ":path": path,
          });
          return this.#track(stream.once("response", () => attempts.liftLimit(id)));
        },
        notifyResponseByteRead: (stream) => this.#channel.heard(stream),
      },
      interceptors: [
        (next) => async (request) => {
          const token = this.#access.token();
          if (token) request.header.set("authorization", `Bearer ${token}`);
          const { movesCount } = this.#channel;
          const inspect = (outcome: unknown) => {
            if (lostStore(outcome)) void this.#channel.leaveServer(movesCount);
          };
          const response = await next(request).catch((error: unknown) => {
            inspect(error);
            throw error;
          });
          inspect(response.message);
          attempts.hasSucceeded = true;
          return response;
        },
      ],
    });
    this.stub = createClient(DelayQueueService, this.transport);
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  close(): void {
    this.#closed.abort(new ConnectError("the client is closed", CodeNumber.Canceled));
  }

  /** Send later calls on a new HTTP/2 connection. The calls in flight continue. */
  reconnect(): Promise<void> {
    return this.#channel.reconnect();
  }

  /** Return another connection to the same server, which stays open when this one is closed. */
  duplicate(): Connection {
    return new Connection(this.#options, this.#access, this.#attempts);
  }

  /** Wait briefly until the calls made so far have left the process, but not for their replies. */
  async flush(): Promise<void> {
    if (this.#isFlushed) return;
    this.#isFlushed = true;
    const deadline = performance.now() + FLUSH_MAX_MS;
    // The same steps as a call, so that all earlier calls have their streams afterwards.
    for (const gate of [this.#calls, this.#uploads]) {
      if (await gate.enter(deadline - performance.now(), this.closed)) gate.leave();
    }
    await this.#connect(deadline, this.closed);
    await nextTurn();
    await atMost(deadline - performance.now(), Promise.all(this.#writes));
    // Node passes the last frame to the socket one turn after the stream has finished.
    await nextTurn();
  }

  #track(stream: ClientHttp2Stream): ClientHttp2Stream {
    const written = new Promise<void>((done) => stream.once("finish", done).once("close", done));
    this.#writes.add(written);
    void written.then(() => this.#writes.delete(written));
    return stream;
  }

  /** Send one request until it succeeds, fails for good or runs out of time. */
  async call<Reply>(
    what: string,
    send: (options: CallOptions) => Promise<Reply>,
    options: RetryOptions = {},
  ): Promise<Reply> {
    const [outcome] = await this.batch(what, [0], async (_, each) => [await send(each)], options);
    if (outcome instanceof DdqError) throw outcome;
    return outcome;
  }

  /** Return a reply or an error for each item. A retry sends only the items that still need it. */
  async batch<Item, Reply>(
    what: string,
    items: Item[],
    send: (items: Item[], options: CallOptions) => Promise<(Reply | ConnectError)[]>,
    {
      timeoutMs = this.timeoutMs,
      signal,
      readOnly,
      bytes = 0,
      waitMs = 0,
      heartbeat,
    }: RetryOptions = {},
  ): Promise<(Reply | DdqError)[]> {
    const deadline = performance.now() + checkMs("timeoutMs", timeoutMs);
    const results = new Array<Reply | DdqError>(items.length);
    let pending = items.map((item, index) => ({ item, index, unknown: false }));
    const state = { deadline, bytes, waitMs, heartbeat, overdueCount: 0 };
    const lastRetryAt = deadline - Math.min(LAST_RETRY_MS, timeoutMs / 10);
    const loggedCodes = new Set<Code>();
    let retryCount = 0;
    const planRetry = (failures: Failure[]) => {
      const askedMs = Math.max(...failures.map(({ retryDelayMs = 0 }) => retryDelayMs));
      const backoffMs = Math.min(25 * 2 ** retryCount++, 1_000);
      const pauseMs = Math.max(backoffMs, askedMs) * (1 + Math.random());
      if (performance.now() + pauseMs >= lastRetryAt) return undefined;
      const [{ code, reason, message }] = failures;
      if (!loggedCodes.has(code)) this.warn(`retrying ${what}: ${reason}: ${message}`);
      loggedCodes.add(code);
      return pauseMs;
    };
    let fakeLimit: Timer | undefined;
    await within([signal, this.closed], async (signal, end) => {
      fakeLimit = afterFakeClock(timeoutMs, () => end(TIMED_OUT));
      for (;;) {
        const sending = pending.map(({ item }) => item);
        const attempt = (signal: AbortSignal, onOverdue?: (silence: Failure) => void) =>
          this.#attempt(state, sending, send, signal, onOverdue);
        // An overdue poll is cut: its retry returns the same leases, and it could lease later.
        const outcomes = await (waitMs
          ? attempt(signal)
          : hedged({ send: attempt, planRetry, signal, readOnly }));
        const failures: Failure[] = [];
        pending = pending.filter((entry, at) => {
          const outcome = outcomes[at];
          if (!outcome.failure) {
            results[entry.index] = outcome.reply;
            return false;
          }
          const { failure, mayRetry } = outcome;
          entry.unknown ||= !failure.definite && !readOnly;
          // An earlier attempt may have caused this rejection, unless the request itself is invalid.
          results[entry.index] =
            entry.unknown && failure.code !== Code.InvalidArgument
              ? new OutcomeUnknownError(`${what} may or may not have taken effect`, failure)
              : new RejectedError(`${what} failed`, failure);
          if (mayRetry) failures.push(failure);
          return mayRetry;
        });
        if (!pending.length) return;
        if (!signal.aborted) {
          const pauseMs = planRetry(failures);
          if (pauseMs === undefined) return;
          if (await sleep(pauseMs, signal)) continue;
        }
        const cause = { value: signal.reason, writable: true, configurable: true };
        for (const { index } of pending) Object.defineProperty(results[index], "cause", cause);
        return;
      }
    }).finally(() => fakeLimit?.cancel());
    return results;
  }

  /** Send the items once. Without `onOverdue`, the attempt fails at its limit. */
  async #attempt<Item, Reply>(
    state: CallState,
    items: Item[],
    send: (items: Item[], options: CallOptions) => Promise<(Reply | ConnectError)[]>,
    signal: AbortSignal,
    onOverdue?: (silence: Failure) => void,
  ): Promise<Outcome<Reply>[]> {
    const { deadline, bytes, waitMs, heartbeat, overdueCount } = state;
    const bySize = bytes >= UPLOAD_MIN_BYTES ? this.#uploads : this.#calls;
    const gate = heartbeat ? this.#heartbeats : bySize;
    this.#isFlushed = false;
    let entered = await gate.enter(deadline - performance.now(), signal);
    const leave = () => {
      if (entered) gate.leave();
      entered = false;
    };
    const token = this.#access.token();
    const link = await this.#connect(entered ? deadline : 0, signal);
    if (!(link instanceof Session)) {
      leave();
      return items.map(() => ({ failure: link, mayRetry: true }));
    }
    const expire = (silence: ConnectError) => {
      state.overdueCount++;
      link.retire();
      leave();
      onOverdue?.(failureOf(silence));
      return !onOverdue;
    };
    const leftMs = deadline - performance.now();
    const limits = { leftMs, waitMs, bytes, overdueCount, signal, onOverdue: expire };
    const failAll = (error: unknown) => items.map(() => ConnectError.from(error));
    const replies = await this.#attempts.run(limits, (each) => send(items, each)).catch(failAll);
    leave();
    if (heartbeat && isTimeout(replies[0])) link.retire();
    return items.map((_, at) => {
      const reply = replies.length === items.length ? replies[at] : MISMATCH;
      if (!(reply instanceof ConnectError)) return { reply };
      const failure = failureOf(reply, this.#attempts.hasSucceeded);
      const rotated = failure.code === Code.Unauthenticated && token !== this.#access.token();
      return { failure, mayRetry: failure.retryable || rotated };
    });
  }

  /** Connect before a request is sent, so that a failure to connect is known to have no effect. */
  async #connect(deadline: number, signal: AbortSignal): Promise<Session | Failure> {
    const leftMs = deadline - performance.now();
    let problem: unknown = signal.aborted ? signal.reason : "the call timed out";
    if (!signal.aborted && leftMs > 0) {
      const connecting = this.#channel.session().catch((error: unknown) => error);
      const outcome = await atMost(leftMs, connecting, signal);
      if (outcome instanceof Session) return outcome;
      problem = signal.aborted ? signal.reason : (outcome ?? "no response");
    }
    const message = `not sent to ${this.#access.name}: ${ConnectError.from(problem).rawMessage}`;
    const code = signal.aborted && signal.reason !== TIMED_OUT ? Code.Canceled : Code.Unavailable;
    const cause = typeof problem === "string" ? undefined : problem;
    return { code, reason: "NOT_CONNECTED", message, definite: true, retryable: true, cause };
  }
}

function isTimeout(reply: unknown): boolean {
  return reply instanceof ConnectError && reply.code === CodeNumber.DeadlineExceeded;
}

const TIMED_OUT = new ConnectError("the operation timed out", CodeNumber.DeadlineExceeded);

export const MISMATCH = new ConnectError(
  "the reply does not have one result per item",
  CodeNumber.Internal,
);
