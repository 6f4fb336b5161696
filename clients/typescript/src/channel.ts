import type { ClientHttp2Stream, OutgoingHttpHeaders } from "node:http2";
import { Code, ConnectError } from "@connectrpc/connect";
import type { loadAccess } from "./access.js";
import { dial } from "./dial.js";
import { Session } from "./session.js";

/** Beyond this much unsent data Node drops replies; the gates limit the data instead. */
const SESSION_MAX_MB = 4_096;

/** Provides a session that takes requests, and ends all sessions when `closed` aborts. */
export class Channel {
  /** Includes the retired sessions that still have requests. */
  readonly #sessions = new Map<object | undefined, Session>();
  #current?: Session;
  #opening?: Promise<Session>;

  constructor(
    private readonly access: ReturnType<typeof loadAccess>,
    private readonly closed: AbortSignal,
  ) {
    closed.addEventListener("abort", () => {
      for (const session of this.#sessions.values()) session.destroy(closed.reason);
    });
  }

  async session(): Promise<Session> {
    if (this.#current?.takesRequests) await this.#current.verify();
    this.closed.throwIfAborted();
    if (this.#current?.takesRequests) return this.#current;
    this.#opening ??= this.#open().finally(() => {
      this.#opening = undefined;
    });
    return this.#opening;
  }

  async request(headers: OutgoingHttpHeaders): Promise<ClientHttp2Stream> {
    return (await this.session()).request(headers);
  }

  retire(): void {
    this.#current?.retire();
  }

  heard(stream: ClientHttp2Stream): void {
    this.#sessions.get(stream.session)?.heard();
  }

  /** Each connection looks up the name and reads the TLS files again. */
  async #open(): Promise<Session> {
    const { origin, target, certificates } = this.access;
    const options = { maxSessionMemory: SESSION_MAX_MB, ...certificates() };
    const http2 = await dial(origin, target, options, this.closed).catch((error) => {
      throw ConnectError.from(error, Code.Unavailable);
    });
    const session = new Session(http2);
    if (!session.takesRequests || this.closed.aborted) {
      session.destroy();
      throw new ConnectError("the connection was closed", Code.Unavailable);
    }
    this.#sessions.set(http2, session);
    http2.once("close", () => this.#sessions.delete(http2));
    this.#current = session;
    return session;
  }
}
