import type { ClientHttp2Session, ClientHttp2Stream, OutgoingHttpHeaders } from "node:http2";
import { Code, ConnectError } from "@connectrpc/connect";
import { after, performance, type Timer } from "./clock.js";
import { afterReading } from "./time.js";

/** An object, so that tests can change the values. The server accepts one ping in 5 s. */
export const KEEPALIVE = { intervalMs: 10_000, timeoutMs: 5_000 };
const IDLE_MAX_MS = 900_000;

/**
 * An open HTTP/2 connection, which is pinged while requests wait for their replies.
 *
 * Connect's Http2SessionManager does not serve here: after a GOAWAY it can raise an exception that
 * no caller can catch, and it does not wait for the server's settings.
 */
export class Session {
  #streamCount = 0;
  #heardAt = performance.now();
  #isRetired = false;
  #ping?: Promise<void>;
  #timer?: Timer;

  constructor(private readonly http2: ClientHttp2Session) {
    http2.on("goaway", () => this.retire());
    http2.once("close", () => this.#timer?.cancel());
    this.#update();
  }

  get takesRequests(): boolean {
    return !(this.#isRetired || this.http2.closed || this.http2.destroyed);
  }

  request(headers: OutgoingHttpHeaders): ClientHttp2Stream {
    const stream = this.http2.request(headers);
    // Connect adds its own listener later.
    stream.on("error", () => {});
    stream.once("response", () => this.heard());
    stream.once("close", () => --this.#streamCount || this.#update());
    if (++this.#streamCount === 1) this.#update();
    return stream;
  }

  /** Note that data has arrived, which makes a ping unnecessary. */
  heard(): void {
    this.#heardAt = performance.now();
  }

  /** Ping the server if it has been silent for long. Close the connection if it stays silent. */
  async verify(): Promise<void> {
    const sentAt = performance.now();
    if (sentAt - this.#heardAt < KEEPALIVE.intervalMs || this.http2.destroyed) return;
    this.#ping ??= new Promise<void>((resolve) => {
      const cancel = afterReading(KEEPALIVE.timeoutMs, () => {
        if (this.#heardAt < sentAt)
          this.destroy(new ConnectError("PING timed out", Code.Unavailable));
        resolve();
      });
      // A ping fails only on a connection that is closing, whose requests have their own limits.
      this.http2.ping(() => {
        this.heard();
        cancel();
        resolve();
      });
    });
    await this.#ping;
    this.#ping = undefined;
  }

  /** Take no more requests, and close once the requests in flight have ended. */
  retire(): void {
    this.#isRetired = true;
    this.#update();
  }

  destroy(error?: Error): void {
    this.http2.destroy(error);
  }

  #update(): void {
    this.#timer?.cancel();
    if (this.http2.destroyed) return;
    if (this.#streamCount) {
      this.http2.ref();
      const ms = Math.max(this.#heardAt + KEEPALIVE.intervalMs - performance.now(), 1);
      this.#timer = after(ms, () => this.verify().then(() => this.#update()), { ref: false });
    } else {
      // An idle client does not keep the process alive.
      this.http2.unref();
      this.#timer = after(this.#isRetired ? 0 : IDLE_MAX_MS, () => this.destroy(), { ref: false });
    }
  }
}
