import assert from "node:assert/strict";
import { setMaxListeners } from "node:events";
import { type TestContext, test } from "node:test";
import { durationMs } from "@bufbuild/protobuf/wkt";
import { ConnectError } from "@connectrpc/connect";
import { nextTick } from "../src/clock.js";
import {
  Code,
  NoResultError,
  ResultMissingError,
  ResultStatus,
  TaskState,
  type WorkerJob,
} from "../src/index.js";
import type { BatchAckItem } from "../src/stubs/ddq/v1/delay_queue_service_pb.js";
import { DropCause, type Task, TaskView } from "../src/stubs/ddq/v1/task_pb.js";
import { ReadTurns } from "../src/turns.js";
import { pauseMs, wait } from "../src/wait.js";
import { type Methods, rejection, serve, until } from "./fake.js";
import { type Queued, start } from "./queue.js";

const PATIENT = { timeoutMs: 60_000 };
const READY = { state: TaskState.READY };
const OUTAGE = rejection(Code.Unavailable, "STORE_UNREACHABLE");

function acks(resultStatus: ResultStatus) {
  const batches: BatchAckItem[][] = [];
  const batchAck: Methods["batchAck"] = ({ items }) => {
    batches.push(items);
    return { results: items.map(() => ({ result: { resultStatus } })) };
  };
  return { batches, methods: { batchAck } };
}

/** Answer each read with the next reply, and repeat the last. */
async function reads(t: TestContext, ...replies: (Exclude<Queued, string> | ConnectError)[]) {
  const views: TaskView[] = [];
  const served = await serve(t, {
    getTask({ view }) {
      const task = replies[Math.min(views.push(view), replies.length) - 1];
      if (task instanceof ConnectError) throw task;
      return { task };
    },
  });
  return { views, ...served };
}

for (const prefetch of [false, true]) {
  test(`an ack carries the result of its own attempt (prefetch: ${prefetch})`, async (t) => {
    const handlers: Record<string, (job: WorkerJob) => unknown> = {
      none: () => "a returned value",
      empty: (job) => job.setResult(""),
      large: (job) => job.setResult("é".repeat(32 * 1024 + 1)),
      object: (job) => job.setResult({} as string),
      late: (job) => setImmediate(() => job.setResult("late")),
      reused(job) {
        const data = Buffer.from("last");
        job.setResult("first");
        job.setResult(data);
        data.fill(0);
      },
      retried(job) {
        if (job.attempt) return;
        job.setResult("failed");
        throw new Error("no");
      },
    };
    const { batches, methods } = acks(ResultStatus.KEPT);
    const tasks = [...Object.keys(handlers), { id: "retried", attempt: 2 }];
    const { stop, warnings } = await start(t, tasks, (job) => handlers[job.id](job), {
      methods,
      prefetch,
    });
    await until(() => batches.flat().length === 7);
    await stop();
    const sent = batches
      .flat()
      .map(({ id, result, resultDropped }) => [
        id,
        resultDropped || (result && Buffer.from(result).toString()),
      ]);
    assert.deepEqual(Object.fromEntries(sent), {
      none: undefined,
      empty: "",
      large: true,
      object: true,
      late: undefined,
      reused: "last",
      retried: undefined,
    });
    assert.match(warnings.join(), /exceeds 64 KiB/);
    assert.match(warnings.join(), /jsonPayload/);
  });
}

for (const [status, advice] of [
  [ResultStatus.DROPPED, "budget"],
  [ResultStatus.NONE, ""],
] as const) {
  test(`large results are split, and ${ResultStatus[status]} is logged at most once`, async (t) => {
    const { batches, methods } = acks(status);
    const waiting: (() => void)[] = [];
    const handler = (job: WorkerJob) => {
      job.setResult(new Uint8Array(64 * 1024));
      return new Promise<void>((resolve) => waiting.push(resolve));
    };
    const { stop, warnings } = await start(t, [..."0123456789"], handler, { methods });
    await until(() => waiting.length === 10);
    for (const finish of waiting) finish();
    await stop();
    assert.deepEqual(batches.map(({ length }) => length).sort(), [2, 8]);
    assert.deepEqual(
      warnings.map((text) => text.includes(advice)),
      advice ? [true] : [],
    );
  });
}

test("wait outlasts an outage, and reads a large payload only once", async (t) => {
  const kept = { state: TaskState.SUCCEEDED, resultStatus: ResultStatus.KEPT };
  const large = { ...READY, payloadSizeBytes: 4_097n };
  const { client, views } = await reads(t, large, OUTAGE, kept, { ...kept, result: Buffer.of() });
  assert.equal((await client.wait("jobs", "a", PATIENT)).length, 0);
  assert.deepEqual(views, [TaskView.FULL, TaskView.BASIC, TaskView.BASIC, TaskView.FULL]);
});

test("waiters take turns, and a slow read loses its turn", async () => {
  const [turns, open] = [new ReadTurns(), new AbortController().signal];
  const begun: ((task: Task) => void)[] = [];
  const read = () => new Promise<Task>((resolve) => begun.push(resolve));
  const waits = Array.from({ length: 20 }, () => wait(read, turns, PATIENT, open));
  await Promise.resolve().then(nextTick);
  const atFirst = begun.length;
  await until(() => begun.length === 20);
  for (const reply of begun) reply({ result: Uint8Array.of(7) } as Task);
  assert.deepEqual(Buffer.concat(await Promise.all(waits)), Buffer.alloc(20, 7));
  assert.equal(atFirst, 8);
});

test("wait says at once why a task that has ended has no result", async (t) => {
  for (const [task, text] of [
    [{ state: TaskState.DEAD, lastError: "boom" }, /^TaskDeadError.*boom/],
    [{ state: TaskState.CANCELLED }, /^TaskCancelledError/],
    [{ state: TaskState.PURGED }, /^TaskCancelledError/],
    [{ state: TaskState.SUCCEEDED }, /^ResultMissingError/],
    [{ state: TaskState.SUCCEEDED, resultStatus: ResultStatus.DROPPED }, /^ResultDroppedError/],
  ] as const) {
    const { client, views } = await reads(t, task);
    const error = await client.wait("jobs", "a", PATIENT).catch((error) => error);
    assert.ok(error instanceof NoResultError);
    assert.match(String(error), text);
    assert.deepEqual([error.task.state, views.length], [task.state, 1]);
    assert.equal(error instanceof ResultMissingError, task.state === TaskState.SUCCEEDED);
  }
  const { client } = await reads(t, READY, rejection(Code.NotFound, "TASK_NOT_FOUND"));
  await assert.rejects(client.wait("jobs", "a", PATIENT), { reason: "TASK_NOT_FOUND" });
});

test("wait needs a timeout, and ends by it", async (t) => {
  const { client, views } = await reads(t, READY, READY, READY, OUTAGE);
  for (const timeoutMs of [undefined, -1, NaN, Infinity] as number[]) {
    await assert.rejects(client.wait("jobs", "a", { timeoutMs }), /give a number of milliseconds/);
  }
  await client.get("jobs", "a");
  await assert.rejects(client.wait("jobs", "a", { timeoutMs: 0 }), { name: "TaskPendingError" });
  assert.equal(views.length, 2);
  await assert.rejects(client.wait("jobs", "a", { timeoutMs: 2_000 }), /TASK_PENDING.*read failed/);
  await assert.rejects(client.wait("jobs", "a", { timeoutMs: 100 }), { name: "RejectedError" });
});

for (const how of ["signal", "close"]) {
  test(`a ${how} ends a wait`, async (t) => {
    const { client, views } = await reads(t, READY);
    const stop = new AbortController();
    const waiting = client.wait("jobs", "a", { ...PATIENT, signal: stop.signal });
    await until(() => views.length > 1);
    if (how === "signal") stop.abort(new Error(how));
    else client.close();
    await assert.rejects(waiting, { name: "TaskPendingError", code: Code.Canceled });
    await assert.rejects(waiting, ({ cause }: Error) => String(cause).includes(how));
  });
}

test("pauses grow from 20 ms to 1 s, and leave time for a last read", () => {
  for (const [waitedMs, leftMs, least, most] of [
    [0, 9_000, 20, 25],
    [9_000, 9_000, 800, 1_000],
    [9_000, 550, 400, 500],
  ]) {
    const ms = pauseMs(waitedMs, leftMs);
    assert.ok(least <= ms && ms <= most, `${ms} after ${waitedMs}`);
  }
});

test("a waiter asks the server to wait, and names the cause of a drop", async (t) => {
  const waitsMs: number[] = [];
  const resultStatus = ResultStatus.DROPPED;
  const dropped = { state: TaskState.SUCCEEDED, resultStatus, dropCause: DropCause.OVER_BUDGET };
  const { client } = await serve(t, {
    getTask: ({ wait }) => ({
      task: waitsMs.push(wait ? durationMs(wait) : 0) > 2 ? dropped : READY,
    }),
  });
  await assert.rejects(client.wait("jobs", "a", { timeoutMs: 0 }), { name: "TaskPendingError" });
  await assert.rejects(client.wait("jobs", "a", PATIENT), /--result-budget-bytes/);
  assert.deepEqual(
    waitsMs.map((ms) => ms >= 20),
    [false, true, true],
  );
});

test("reads without a response do not pile up", async () => {
  const [turns, stop] = [new ReadTurns(), new AbortController()];
  const begun: boolean[] = [];
  let respond = () => {};
  const response = new Promise<void>((resolve) => {
    respond = resolve;
  });
  const read = (mayWait: boolean) => {
    begun.push(mayWait);
    return response;
  };
  setMaxListeners(0, stop.signal);
  const beganAt = performance.now();
  const reads = Array.from({ length: 500 }, () => turns.run(read, 60_000, stop.signal));
  await until(() => begun.length > 64 + 32);
  // These reads begin after turns of 10 ms, and then of 11 to 40, 45 to 90 and 98 to 160 ms.
  const tookMs = performance.now() - beganAt;
  const heldCount = begun.filter(Boolean).length;
  respond();
  await Promise.all(reads);
  assert.equal(heldCount, 64);
  assert.ok(tookMs > 200, `${tookMs} ms`);
});
