import { once } from "node:events";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { MessageInitShape } from "@bufbuild/protobuf";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import {
  type ClientOptions,
  Code,
  type Handler,
  type WorkerJob,
  type WorkerOptions,
} from "../src/index.js";
import type { TaskSchema } from "../src/stubs/ddq/v1/task_pb.js";
import { type Methods, rejection, serve } from "./fake.js";

export type Queued = string | MessageInitShape<typeof TaskSchema>;

interface Setup extends WorkerOptions {
  topic?: string;
  methods?: Methods;
  grantMs?: number;
  /** The server sends no `extra_tasks`, as for a topic with limits. */
  noExtra?: boolean;
  client?: ClientOptions;
}

/** Serve these tasks while the store's clock stands at 0. `ends` has the last request of each. */
export async function queue(t: TestContext, tasks: Queued[], setup: Setup = {}) {
  const ends: Record<string, string> = {};
  const errors: Record<string, string> = {};
  const batches: number[] = [];
  const polls: number[] = [];
  const extras: number[] = [];
  const releases: string[][] = [];
  const workerIds = new Set<string>();
  const leased = new Map<string, Queued[]>();
  const end = (id: string, text: string) => {
    ends[id] = text;
    return {};
  };
  const leaseRemaining = durationFromMs(setup.grantMs ?? 600_000);
  const receipt = { storeTime: {} };
  const methods: Methods = {
    async retrieve({ maxTasks, extraTasks, requestId, workerId }) {
      workerIds.add(workerId);
      polls.push(maxTasks);
      extras.push(extraTasks);
      const count = maxTasks + (setup.noExtra ? 0 : extraTasks);
      if (!tasks.length) await sleep(20);
      // As in ddq, a retry gets the leases of the lost reply.
      if (!leased.get(requestId)?.length) leased.set(requestId, tasks.splice(0, count));
      const due = (leased.get(requestId) ?? []).map((id) => (typeof id === "string" ? { id } : id));
      return { tasks: due.map((task) => ({ task, leaseRemaining, receipt })) };
    },
    extend: () => ({ result: { leaseRemaining }, receipt }),
    batchExtend: ({ items }) => ({
      results: items.map(() => ({ result: { leaseRemaining }, receipt })),
    }),
    batchAck({ items }) {
      batches.push(items.length);
      return { results: items.map(({ id }) => end(id, "ack")) };
    },
    nack({ id, verdict: v }) {
      errors[id] = v?.error ?? "";
      const [line] = errors[id].split("\n");
      return end(id, `${v?.deadLetter ? "dead" : "nack"} ${v?.delay?.seconds ?? "-"} ${line}`);
    },
    snooze({ id, delay }) {
      if (id === "limit") throw rejection(Code.FailedPrecondition, "SNOOZE_LIMIT");
      return end(id, `snooze ${delay?.seconds}`);
    },
    release: ({ id }) => end(id, "release"),
    batchRelease({ items }) {
      releases.push(items.map(({ id }) => id));
      return { results: items.map(({ id }) => end(id, "release")) };
    },
    ...setup.methods,
  };
  return {
    ends,
    errors,
    batches,
    polls,
    extras,
    releases,
    workerIds,
    ...(await serve(t, methods, setup.client)),
  };
}

/** Run a worker on a queue of these tasks. */
export async function start(
  t: TestContext,
  tasks: Queued[],
  handler: Handler<WorkerJob>,
  setup: Setup = {},
) {
  const { methods, grantMs, noExtra, client, topic = "jobs", ...options } = setup;
  const served = await queue(t, tasks, { methods, grantMs, noExtra, client });
  const stopping = new AbortController();
  const working = served.client.work(topic, handler, { signal: stopping.signal, ...options });
  const stop = () => {
    stopping.abort();
    return working;
  };
  return { ...served, working, stop };
}

/** Return a task whose previous lease expired. */
export const expired = (id: string, attempt: number, maxAttempts = 5) => ({
  id,
  attempt,
  retryPolicy: { maxAttempts },
  lastError: `the lease of attempt ${attempt - 1} expired`,
});

export const returnOnAbort: Handler = ({ signal }) => once(signal, "abort");
