import type { Duration } from "@bufbuild/protobuf/wkt";
import { ConnectError } from "@connectrpc/connect";
import { after, performance, type Timer } from "./clock.js";
import { type Connection, MISMATCH } from "./connection.js";
import { failureOf, outcomes, RejectedError } from "./errors.js";
import { type Lease, REQUEST_MAX_MS } from "./lease.js";
import type { CallOptions } from "./options.js";
import { BATCH_MAX_COUNT, ITEM_BYTES } from "./reporter.js";
import { atMost } from "./time.js";

/** A request takes along the leases that are due within this share of their duration. */
const EARLY_SHARE = 1 / 30;

/** Extends a worker's leases in batches, each after a third of its duration. */
export class Keeper {
  readonly #kept = new Map<Lease, (error: Error) => void>();
  readonly #inFlight = new Set<Lease>();
  #timer?: Timer;
  #wakeAt = Infinity;

  constructor(
    private readonly connection: Connection,
    private readonly topic: string,
    private readonly leaseDuration: Duration | undefined,
  ) {}

  /** Extend the lease until it is dropped or lost. */
  keep(lease: Lease, onLost: (error: Error) => void): void {
    this.#kept.set(lease, onLost);
    this.#watch(lease);
  }

  drop(lease: Lease): void {
    this.#kept.delete(lease);
  }

  stop(): void {
    this.#timer?.cancel();
  }

  /** A long poll hides the age of its leases. Where the age matters, a heartbeat decides. */
  async confirm(leases: Lease[], options: CallOptions): Promise<void> {
    const batches = split(leases.filter((lease) => lease.mayBeLate));
    await Promise.all(batches.map((batch) => this.#extend(() => batch, options)));
  }

  #watch(lease: Lease): void {
    const at = Math.min(lease.lostAt, this.#inFlight.has(lease) ? Infinity : lease.renewAt);
    if (at >= this.#wakeAt || !this.#kept.has(lease)) return;
    this.#timer?.cancel();
    this.#wakeAt = at;
    // A handler that outlives its worker is no reason to keep the process alive.
    this.#timer = after(Math.max(at - performance.now(), 1), () => this.#wake(), { ref: false });
  }

  #wake(): void {
    this.#wakeAt = Infinity;
    const now = performance.now();
    const due: Lease[] = [];
    for (const [lease, onLost] of this.#kept) {
      if (lease.lostAt <= now) {
        this.drop(lease);
        onLost(lease.lossError());
      } else if (
        !this.#inFlight.has(lease) &&
        lease.renewAt - lease.durationMs * EARLY_SHARE <= now
      ) {
        due.push(lease);
      }
    }
    for (const batch of split(due)) void this.#renew(batch);
    for (const lease of this.#kept.keys()) this.#watch(lease);
  }

  /** A request that is slow gets a second one beside it, and either reply renews the leases. */
  async #renew(batch: Lease[]): Promise<void> {
    for (const lease of batch) this.#inFlight.add(lease);
    const longestMs = Math.max(...batch.map(({ durationMs }) => durationMs));
    const timeoutMs = Math.min(Math.max(...batch.map(({ leftMs }) => leftMs)), REQUEST_MAX_MS);
    const needed = () => batch.filter((lease) => this.#kept.has(lease));
    const extended = this.#extend(needed, { timeoutMs }).then(() => true);
    if (!(await atMost(longestMs / 3, extended))) await this.connection.reconnect();
    for (const lease of batch) {
      this.#inFlight.delete(lease);
      this.#watch(lease);
    }
    await extended;
    for (const lease of batch) this.#watch(lease);
  }

  /** Tell each lease its result. Each attempt calls `needed` for the leases that still need it. */
  async #extend(needed: () => Lease[], options: CallOptions): Promise<void> {
    const what = `Extend ${this.topic}`;
    const send = async (each: CallOptions) => {
      const leases = needed();
      const sentAt = performance.now();
      const replies = await this.#request(leases, each);
      if (replies.length !== leases.length) throw MISMATCH;
      for (const [at, reply] of replies.entries()) {
        if (reply instanceof ConnectError)
          leases[at].refused(new RejectedError(`${what} failed`, failureOf(reply)));
        else leases[at].granted(sentAt, reply.result?.leaseRemaining, reply.receipt);
      }
    };
    const beat = {
      ...options,
      readOnly: true,
      heartbeat: true,
      bytes: needed().length * ITEM_BYTES,
    };
    await this.connection.call(what, send, beat).catch((error) => {
      for (const lease of needed()) lease.refused(error);
    });
  }

  async #request(leases: Lease[], options: CallOptions) {
    const { connection, topic, leaseDuration } = this;
    const items = leases.map(({ reference }) => ({ ...reference, leaseDuration }));
    if (items.length < 2)
      return Promise.all(items.map((item) => connection.stub.extend(item, options)));
    return outcomes((await connection.stub.batchExtend({ topic, items }, options)).results);
  }
}

/** A batch may not have an id twice, which happens when an expired task is delivered again. */
function split(leases: Lease[]): Lease[][] {
  const batches: Map<string, Lease>[] = [];
  for (const lease of leases) {
    const { id } = lease.task;
    const batch = batches.find((each) => each.size < BATCH_MAX_COUNT && !each.has(id));
    if (batch) batch.set(id, lease);
    else batches.push(new Map([[id, lease]]));
  }
  return batches.map((batch) => [...batch.values()]);
}
