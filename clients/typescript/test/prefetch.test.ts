import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Code, type Handler } from "../src/index.js";
import { Forecast, PREFETCH } from "../src/prefetch.js";
import { itemStatus, type Methods, until } from "./fake.js";
import { expired, type Queued, returnOnAbort, start } from "./queue.js";

const ids = (length: number) => Array.from({ length }, (_, at) => `${at}`);
/** With one slot, the first poll brings task 0, and the second brings task 1 with these. */
const EXTRAS = ["2", "3", "4", "5"];
const ONE_SLOT = { concurrency: 1, graceMs: 0 };
const secondIsSlow: Handler = (job) => job.id === "1" && returnOnAbort(job);

/** Stop the worker's clock, so that handlers are quick on any machine. */
function stopClock(t: TestContext) {
  const clock = { ms: 1 };
  Object.defineProperty(performance, "now", { value: () => clock.ms, configurable: true });
  t.after(() => Reflect.deleteProperty(performance, "now"));
  return clock;
}

for (const noExtra of [false, true]) {
  test(`prefetch keeps the concurrency ${noExtra ? "without" : "with"} extra tasks`, async (t) => {
    stopClock(t);
    const started: string[] = [];
    let [running, most] = [0, 0];
    const handler: Handler = async ({ id }) => {
      started.push(id);
      most = Math.max(most, ++running);
      await until(() => most >= 3);
      await sleep(1);
      running--;
    };
    const worker = await start(t, ids(60), handler, { concurrency: 3, noExtra });
    await until(() => started.length === 60);
    await worker.stop();
    assert.deepEqual([started.toSorted(), most], [ids(60).sort(), 3]);
    assert.deepEqual(Object.values(worker.ends), Array(60).fill("ack"));
    assert.ok(worker.extras.some(Boolean));
  });
}

for (const [prefetch, limit] of [
  [false, 2],
  [undefined, 402],
] as const) {
  test(`with prefetch ${prefetch}, two slots run ${limit} tasks while acks hang`, async (t) => {
    stopClock(t);
    let [count, isOpen] = [0, false];
    const batchAck: Methods["batchAck"] = async ({ items }) => {
      await until(() => isOpen);
      return { results: items.map(() => ({})) };
    };
    const setup = { prefetch, concurrency: 2, methods: { batchAck } };
    const { extras, stop } = await start(t, ids(limit + 20), () => count++, setup);
    await until(() => count >= limit);
    await sleep(100);
    const before = count;
    isOpen = true;
    await until(() => count === limit + 20);
    await stop();
    assert.deepEqual([before, Math.max(...extras)], [limit, prefetch === false ? 0 : 200]);
  });
}

test("a stop releases the waiting tasks in one batch, before the grace period ends", async (t) => {
  stopClock(t);
  let isRunning = false;
  const handler: Handler = async ({ id }) => {
    isRunning = id === "1";
    if (isRunning) await until(() => worker.releases.length);
  };
  const worker = await start(t, ids(6), handler, { ...ONE_SLOT, graceMs: 600_000 });
  await until(() => isRunning);
  await worker.stop();
  assert.deepEqual([worker.releases, worker.ends[1]], [[EXTRAS], "ack"]);
});

test("the tasks behind a slow handler are released while it runs", async (t) => {
  const clock = stopClock(t);
  const handler: Handler = (job) => {
    if (job.id === "1") setTimeout(() => (clock.ms += PREFETCH.waitMs), 10);
    return secondIsSlow(job);
  };
  const { releases, ends, stop } = await start(t, ids(6), handler, ONE_SLOT);
  await until(() => releases.length);
  assert.deepEqual([releases, ends[1]], [[EXTRAS], undefined]);
  await stop();
});

test("after a blocking handler, waiting tasks do not start, and lost leases are not logged", async (t) => {
  const clock = stopClock(t);
  const started: string[] = [];
  const sent: string[][] = [];
  const lost = itemStatus(Code.FailedPrecondition, "LEASE_LOST");
  const first = [lost, {}, itemStatus(Code.Unavailable, "STORE_UNREACHABLE"), lost];
  const batchRelease: Methods["batchRelease"] = ({ items }) => ({
    results: sent.push(items.map(({ id }) => id)) === 1 ? first : [{}],
  });
  const handler: Handler = ({ id }) => {
    if (started.push(id) === 2) clock.ms += PREFETCH.waitMs;
  };
  const worker = await start(t, ids(6), handler, { ...ONE_SLOT, methods: { batchRelease } });
  await until(() => sent.length === 2 && worker.extras.length > 2);
  await worker.stop();
  assert.deepEqual([started, sent, worker.extras[2]], [["0", "1"], [EXTRAS, ["4"]], 0]);
  assert.doesNotMatch(worker.warnings.join(), /may run again/);
});

for (const [name, third, grantMs] of [
  ["deadline", { id: "2", deadline: { nanos: 40e6 } }, undefined],
  ["lease", "2", 50],
] as [string, Queued, number?][]) {
  test(`a waiting task does not start after the end of its ${name}`, async (t) => {
    const clock = stopClock(t);
    const handler: Handler = ({ id }) => {
      if (id === "1") clock.ms += 50;
    };
    const { ends, stop } = await start(t, ["0", "1", third], handler, { ...ONE_SLOT, grantMs });
    await until(() => ends[2]);
    await stop();
    assert.equal(ends[2], "release");
  });
}

test("extra tasks are released before a suspect runs, and the next poll asks for none", async (t) => {
  stopClock(t);
  let before: string[][] = [];
  const tasks = ["0", expired("suspect", 3), ...EXTRAS];
  const worker = await start(t, tasks, () => (before = [...worker.releases]), ONE_SLOT);
  await until(() => worker.extras.length > 2);
  await worker.stop();
  assert.deepEqual([before, worker.extras.slice(0, 3)], [[EXTRAS], [0, 4, 0]]);
});

test("the forecast is 20 ms of work in a backlog", (t) => {
  const clock = stopClock(t);
  const extraCount = (runMs: number, count: number, elapsedMs: number, prefetch?: boolean) => {
    const forecast = new Forecast(prefetch);
    forecast.polled(count, 10);
    for (const _ of ids(count)) forecast.ran(runMs);
    clock.ms += elapsedMs;
    return forecast.extraCount;
  };
  assert.equal(extraCount(0, 9, 1), 0);
  assert.equal(extraCount(0, 10, 1), 40);
  assert.equal(extraCount(0, 10, 1, false), 0);
  assert.equal(extraCount(0, 100, 40), 50);
  assert.equal(extraCount(30, 10, 40), 0);
  assert.equal(extraCount(30, 10, 40, true), 5);
  assert.equal(extraCount(1_000, 10, 1, true), 0);
});

test("the next poll overlaps the waiting tasks, and has a slot of its own", async (t) => {
  stopClock(t);
  const started = new Set<string>();
  let [leasedCount, running] = [0, 0];
  /** For each poll beside waiting tasks, the slots that it asks for plus those in use. */
  const slotCounts: number[] = [];
  const retrieve: Methods["retrieve"] = ({ maxTasks, extraTasks }) => {
    if (started.size < leasedCount) slotCounts.push(maxTasks + running);
    const tasks = ids(maxTasks + extraTasks).map(() => ({
      task: { id: `${leasedCount++}` },
      leaseRemaining: { seconds: 600n },
    }));
    return { tasks };
  };
  const handler: Handler = async ({ id }) => {
    started.add(id);
    running++;
    await sleep(5);
    running--;
  };
  const { ends, stop } = await start(t, [], handler, { concurrency: 3, methods: { retrieve } });
  await until(() => slotCounts.length >= 3);
  await stop();
  assert.ok(Math.max(...slotCounts) <= 3, `${slotCounts}`);
  assert.equal(Object.keys(ends).length, leasedCount);
  assert.equal(Object.values(ends).filter((end) => end === "ack").length, started.size);
});

test("a prefetch option that is no flag is rejected", async (t) => {
  const { working } = await start(t, [], () => {}, { prefetch: "false" as never });
  await assert.rejects(working, /prefetch has the type string; give true or false/);
});
