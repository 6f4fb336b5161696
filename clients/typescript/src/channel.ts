import type { ClientHttp2Session, ClientHttp2Stream, OutgoingHttpHeaders } from "node:http2";
import { Code, ConnectError } from "@connectrpc/connect";
import type { loadAccess } from "./access.js";
import type { Endpoint } from "./address.js";
import { after, performance } from "./clock.js";
import { addressesOf, dial, dialOne, HEAD_START_MS, keyOf } from "./dial.js";
import { isServing } from "./health.js";
import { Session } from "./session.js";
import { atMost, within } from "./time.js";

/** Beyond this much unsent data Node drops replies; the gates limit the data instead. */
const SESSION_MAX_MB = 4_096;
/** The servers that one search tries, when the current server has lost the store. */
const SEARCH_MAX_COUNT = 3;
/** The pause after a search, because in a failover every server fails. */
const SEARCH_PAUSE_MS = 1_000;
/** How long each of these servers gets for its handshakes and a health check. */
const HEALTH_TIMEOUT_MS = 3_000;

/** Provides a session that takes requests, and ends all sessions when `closed` aborts. */
export class Channel {
  /** Includes the retired sessions that still have requests. */
  readonly #sessions = new Map<object | undefined, Session>();
  #current?: Session;
  #opening?: Promise<Session>;
  /** How often the channel has left a server that lost the store. */
  movesCount = 0;
  #server = "";
  #preferred?: string;
  readonly #triedAt = new Map<string, number>();
  #searchAt = 0;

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

  /** Prefer another server: this one may be waiting for a store that it has lost. */
  async reconnect(): Promise<void> {
    const old = this.#current;
    await atMost(HEAD_START_MS, this.leaveServer(this.movesCount));
    old?.retire();
  }

  heard(stream: ClientHttp2Stream): void {
    this.#sessions.get(stream.session)?.heard();
  }

  /**
   * Search for another server while calls continue. `movesCount` is from when the failed request was
   * sent: a late reply of the previous server says nothing about the current server.
   */
  async leaveServer(movesCount: number): Promise<void> {
    if (movesCount !== this.movesCount || performance.now() < this.#searchAt) return;
    this.#searchAt = Infinity;
    // If the name or the TLS files cannot be read, the calls keep their server.
    await this.#move().catch(() => {});
    this.#searchAt = performance.now() + SEARCH_PAUSE_MS;
  }

  /** Move to a server that is serving. The requests in flight finish on the old session. */
  async #move(): Promise<void> {
    const { origin, target, certificates } = this.access;
    const old = this.#current;
    const all = await within([this.closed], (signal) => addressesOf(target, signal));
    if (all.length < 2) return;
    const triedAt = (server: Endpoint) => this.#triedAt.get(keyOf(server)) ?? 0;
    const others = all
      .filter((each) => typeof each !== "string")
      .filter((each) => keyOf(each) !== this.#server)
      .sort((a, b) => triedAt(a) - triedAt(b));
    this.#triedAt.set(this.#server, performance.now());
    for (const server of others.slice(0, SEARCH_MAX_COUNT)) {
      if (this.closed.aborted || this.#opening || this.#current !== old) return;
      this.#triedAt.set(keyOf(server), performance.now());
      const options = { maxSessionMemory: SESSION_MAX_MB, ...certificates() };
      const http2 = dialOne(origin, server, options);
      const isGood = await atMost(HEALTH_TIMEOUT_MS, isServing(http2), this.closed, inBackground);
      if (isGood && !this.#opening && this.#current === old) {
        this.#adopt(http2);
        this.#preferred = keyOf(server);
        this.movesCount++;
        old?.retire();
        return;
      }
      http2.destroy();
    }
  }

  /** Each connection looks up the name and reads the TLS files again. */
  async #open(): Promise<Session> {
    const { origin, target, certificates } = this.access;
    const options = { maxSessionMemory: SESSION_MAX_MB, ...certificates() };
    const http2 = await dial(origin, target, options, this.closed, this.#preferred).catch(
      (error) => {
        throw ConnectError.from(error, Code.Unavailable);
      },
    );
    return this.#adopt(http2);
  }

  #adopt(http2: ClientHttp2Session): Session {
    const session = new Session(http2);
    if (!session.takesRequests || this.closed.aborted) {
      session.destroy();
      throw new ConnectError("the connection was closed", Code.Unavailable);
    }
    this.#sessions.set(http2, session);
    http2.once("close", () => this.#sessions.delete(http2));
    this.#current = session;
    this.#server = `${http2.socket.remoteAddress} ${http2.socket.remotePort}`;
    return session;
  }
}

function inBackground(ms: number, callback: () => void) {
  return after(ms, callback, { ref: false });
}
