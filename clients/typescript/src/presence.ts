import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { after, performance, type Timer } from "./clock.js";
import type { Connection } from "./connection.js";
import type { Executor } from "./executor.js";
import { VERSION } from "./version.js";

/** An object, so that tests can change the values. */
export const TIMING = { intervalMs: 5_000, timeoutMs: 5_000, lastTimeoutMs: 1_000 };
const TASKS_MAX_COUNT = 5;

interface Settings {
  /** Empty for the default. */
  name: string;
  concurrency: number;
  /** Aborts when the worker takes no more tasks. */
  stop: AbortSignal;
}

/** Reports a worker's identity and running tasks, which `ddq workers` lists. */
export class Presence {
  readonly workerId = randomUUID();
  readonly #periodic = new AbortController();
  #timer?: Timer;

  constructor(
    private readonly connection: Connection,
    private readonly topic: string,
    private readonly settings: Settings,
    private readonly executor: Executor,
  ) {}

  /** Send a report now and after each interval. */
  start(): void {
    this.#timer = after(TIMING.intervalMs, () => this.start());
    void this.#send(false, TIMING.timeoutMs, this.#periodic.signal);
  }

  /** End the reports with a last one, which removes the worker from the list. */
  async stop(signal: AbortSignal): Promise<void> {
    this.#timer?.cancel();
    this.#periodic.abort();
    await this.#send(true, TIMING.lastTimeoutMs, signal);
  }

  async #send(stopped: boolean, timeoutMs: number, signal: AbortSignal): Promise<void> {
    try {
      await this.connection.stub.reportWorker(
        { ...this.#report(), stopped },
        { timeoutMs, signal },
      );
    } catch {
      // No task depends on a report.
    }
  }

  /** Describe the worker now, with the tasks that it has held longest. */
  #report() {
    const { topic, settings } = this;
    const leases = this.executor.inSlots.sort((a, b) => a.receivedAt - b.receivedAt);
    const now = performance.now();
    return {
      workerId: this.workerId,
      topics: [topic],
      name: settings.name || `${hostname()}:${process.pid}`,
      library: "ddq-typescript",
      libraryVersion: VERSION,
      slots: Math.min(settings.concurrency, 2 ** 32 - 1),
      busySlots: leases.length,
      tasks: leases.slice(0, TASKS_MAX_COUNT).map(({ task, receivedAt }) => ({
        topic,
        id: task.id,
        heldFor: durationFromMs(Math.ceil(now - receivedAt)),
      })),
      draining: settings.stop.aborted,
    };
  }
}
