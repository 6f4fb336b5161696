import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { Code, DeadLetter, type Handler, Retry } from "../src/index.js";
import { Pacer } from "../src/pacer.js";
import { folder, type Methods, rejection, until } from "./fake.js";
import { expired, queue, returnOnAbort, start } from "./queue.js";

const BLOCKED = "\nthe event loop was blocked, by this task or another";
const block = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

/** Run a worker with this handler in a process of its own. */
function child(t: TestContext, address: string, handler: string, concurrency = 10) {
  const source = `import { Client } from "${new URL("../src/index.js", import.meta.url)}";
    import { existsSync } from "node:fs";
    await new Client({ address: "${address}" }).work("jobs", ${handler}, { graceMs: 600_000, concurrency: ${concurrency} });`;
  const worker = spawn(process.execPath, ["--input-type=module", "-e", source]);
  t.after(() => worker.kill("SIGKILL"));
  return worker;
}

test("up to 100 handlers that ignore max_run lose their slots", async (t) => {
  const ids = Array.from({ length: 101 }, (_, at) => `${at}`);
  const setup = { concurrency: 101, maxRunMs: 1, graceMs: 0 };
  const { promise, resolve } = Promise.withResolvers<void>();
  const handler: Handler = ({ signal }) => promise.then(() => signal.throwIfAborted());
  const { ends, polls, warnings, stop } = await start(t, ids, handler, setup);
  await until(() => polls.at(-1) === 100);
  await sleep(200);
  assert.deepEqual(ends, {});
  resolve();
  await until(() => Object.keys(ends).length === ids.length);
  await stop();
  assert.equal(warnings.filter((text) => text.includes("hangs")).length, 100);
  assert.equal(ends[100], "nack - the handler ran longer than max_run (1ms)");
});

test("a handler that outlives its worker keeps its lease until it ends", async (t) => {
  const { promise, resolve } = Promise.withResolvers<void>();
  let [hasStarted, extendCount] = [false, 0];
  const extend: Methods["extend"] = () => {
    extendCount++;
    return { result: { leaseRemaining: durationFromMs(3_000) } };
  };
  const handler: Handler = ({ signal }) => {
    hasStarted = true;
    return promise.then(() => signal.throwIfAborted());
  };
  const setup = { graceMs: 0, grantMs: 3_000, methods: { extend } };
  const { ends, stop } = await start(t, ["a"], handler, setup);
  await until(() => hasStarted);
  await stop();
  const before = extendCount;
  await until(() => extendCount > before + 1);
  assert.deepEqual(ends, {});
  resolve();
  await until(() => Object.keys(ends).length);
  assert.deepEqual(ends, { a: "release" });
});

for (const how of ["stop", "close"]) {
  test(`a ${how} releases no started task with one attempt`, async (t) => {
    const last = (id: string, n: number) => ({ id, attempt: n, retryPolicy: { maxAttempts: n } });
    let started = 0;
    const handler: Handler = async (job) => {
      started++;
      if (how === "stop") return returnOnAbort(job);
      await until(() => started === 2);
      worker.client.close();
      await worker.client.enqueue("jobs", {});
    };
    const graceMs = how === "stop" ? 0 : 600_000;
    const worker = await start(t, [last("once", 1), last("twice", 2)], handler, { graceMs });
    await until(() => started === 2);
    await (how === "stop" ? worker.stop() : worker.working);
    assert.match(worker.ends.once, /^nack - the worker stopped during the task's only attempt/);
    assert.equal(worker.ends.twice, "release");
  });
}

test("a suspect runs alone, and the other leases of its poll go back", async (t) => {
  const tasks = ["new", expired("third", 3), expired("other", 3)];
  let before = {};
  const worker = await start(t, tasks, () => (before = { ...worker.ends }));
  await until(() => worker.polls.length > 1);
  await worker.stop();
  assert.deepEqual(before, { new: "release", other: "release" });
  assert.deepEqual([worker.ends.third, worker.polls[1]], ["ack", 1]);
});

for (const [task, end] of [
  [expired("second", 2), "ack"],
  [expired("last", 2, 2), "release"],
  [{ id: "failed", attempt: 3, lastError: "the lease of attempt 1 expired" }, "ack"],
  [{ id: "frozen", attempt: 3, lastError: `too slow${BLOCKED}` }, "release"],
] as const) {
  test(`the neighbour of a ${task.id} attempt gets: ${end}`, async (t) => {
    const { ends, stop } = await start(t, [task, "neighbour"], () => {});
    await until(() => ends.neighbour);
    await stop();
    assert.equal(ends.neighbour, end);
  });
}

test("beside a suspect that runs long, only other suspects are postponed", async (t) => {
  const tasks: Parameters<typeof start>[1] = [expired("long", 3)];
  const handler: Handler = (job) => {
    if (job.id !== "long") return;
    tasks.push(expired("other", 3), "new");
    return returnOnAbort(job);
  };
  const { ends, stop } = await start(t, tasks, handler, { graceMs: 0 });
  await until(() => ends.new);
  await stop();
  assert.deepEqual(ends, { other: "snooze 10", new: "ack", long: "release" });
});

test("an attempt that exceeds max_run in a blocked event loop says so", async (t) => {
  const handler: Handler = (job) => block(400) && returnOnAbort(job);
  const { errors, stop } = await start(t, ["a"], handler, { maxRunMs: 10 });
  await until(() => errors.a);
  await stop();
  assert.equal(errors.a, `the handler ran longer than max_run (10ms)${BLOCKED}`);
});

test("after a stop request, a verdict and the work of an unaware handler count", async (t) => {
  const handler: Handler = async (job) => {
    if (job.id === "unaware") return sleep(50, JSON.stringify(job));
    await returnOnAbort(job);
    throw new DeadLetter("too slow");
  };
  const { ends, stop } = await start(t, ["unaware", "aware"], handler, { maxRunMs: 10 });
  await until(() => ends.unaware && ends.aware);
  await stop();
  assert.deepEqual(ends, { unaware: "ack", aware: "dead - DeadLetter: too slow" });
});

test("a task past its deadline does not start", async (t) => {
  const tasks = [
    { id: "late", deadline: { seconds: 0n } },
    { id: "timely", deadline: { seconds: 600n } },
  ];
  const { ends, stop } = await start(t, tasks, () => {});
  await until(() => ends.late && ends.timely);
  await stop();
  assert.deepEqual(ends, { late: "release", timely: "ack" });
});

for (const end of ["release", "ack"]) {
  test(`a heartbeat decides on a lease that may have been read late: ${end}`, async (t) => {
    const tasks = [{ task: { id: "a" }, leaseRemaining: durationFromMs(100) }];
    const methods: Methods = {
      retrieve: () => sleep(150, { tasks: tasks.splice(0) }),
      ...(end === "release" && {
        extend: () => Promise.reject(rejection(Code.FailedPrecondition, "LEASE_LOST")),
      }),
    };
    const { ends, stop } = await start(t, [], () => {}, { methods });
    await until(() => ends.a);
    await stop();
    assert.equal(ends.a, end);
  });
}

test("finished work is acked before the next handler blocks", async (t) => {
  const path = join(folder(t), "acked");
  const { ends, address } = await queue(t, ["quick", "blocking"]);
  child(
    t,
    address,
    `({ id }) => { while (id !== "quick" && !existsSync(${JSON.stringify(path)})); }`,
  );
  await until(() => ends.quick);
  writeFileSync(path, "");
  await until(() => ends.blocking);
  assert.deepEqual(ends, { quick: "ack", blocking: "ack" });
});

test("quick handlers share acks, but finished work is acked before a retry blocks", async (t) => {
  const ids = Array.from({ length: 300 }, (_, at) => `${at}`);
  const { ends, batches, address } = await queue(t, [...ids, "last", expired("blocking", 2)]);
  // The clock stands still, so that the handlers are quick on any machine.
  child(
    t,
    address,
    `(Object.defineProperty(performance, "now", { value: () => 1 }), ({ id }) => { if (id === "blocking") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0); })`,
    400,
  );
  await until(() => Object.keys(ends).length === 301);
  assert.deepEqual(
    batches.sort((a, b) => a - b),
    [...Array(15).fill(1), 286],
  );
});

test("slow handlers and last attempts end a burst, and after a block the handlers start singly", () => {
  const pacer = new Pacer();
  const flushCount = (count: number, ms: number, isLastAttempt = false) =>
    Array.from({ length: count }).filter(() => {
      const needsFlush = pacer.needsFlush({ followsCrash: false });
      if (needsFlush) pacer.flushed();
      pacer.started({ isLastAttempt }, ms);
      return needsFlush;
    }).length;
  assert.deepEqual(
    [flushCount(200, 0), flushCount(9, 5), flushCount(3, 2_000), flushCount(200, 0)],
    [16, 2, 2, 100],
  );
  assert.equal(flushCount(5, 0, true), 4);
});

for (const [name, gap, end] of [
  ["a block", "Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 600)", "ack"],
  ["a pause", "await sleep(600), await sleep(10)", "release"],
]) {
  test(`the same signal again after ${name} leads to: ${end}`, async (t) => {
    const { ends, address } = await queue(t, ["a"]);
    const handler = `async ({ signal }) => {
      const { setTimeout: sleep } = await import("node:timers/promises");
      process.emit("SIGTERM", "SIGTERM");
      ${gap};
      process.emit("SIGTERM", "SIGTERM");
      await sleep(1);
    }`;
    child(t, address, handler);
    await until(() => ends.a);
    assert.equal(ends.a, end);
  });
}

test("a second signal releases the running tasks", async (t) => {
  const { ends, address } = await queue(t, ["a"]);
  const handler = "({ signal }) => new Promise((end) => console.log((signal.onabort = end)))";
  const worker = child(t, address, handler);
  await once(worker.stdout, "data");
  worker.kill("SIGINT");
  worker.kill("SIGTERM");
  await until(() => worker.exitCode !== null || worker.signalCode);
  assert.deepEqual([worker.exitCode, ends], [0, { a: "release" }]);
});

test("a second signal ends the process although a handler runs on", async (t) => {
  const { ends, address } = await queue(t, ["a"], { grantMs: 15_000 });
  const handler = "() => new Promise((end) => console.log(setTimeout(end, 600_000)))";
  const worker = child(t, address, handler);
  await once(worker.stdout, "data");
  worker.kill("SIGINT");
  worker.kill("SIGTERM");
  await until(() => worker.signalCode);
  assert.deepEqual(ends, {});
});

test("a handler may replace the signal of its job", async (t) => {
  const { signal } = new AbortController();
  const { ends, stop } = await start(t, ["a"], (job) => {
    assert.equal(Object.assign(job, { signal }).signal, signal);
  });
  await until(() => ends.a);
  await stop();
  assert.deepEqual(ends, { a: "ack" });
});

test("closing the client acks finished work, and releases a task that needed it", async (t) => {
  let started = 0;
  const worker = await start(t, ["plain", "calling"], async ({ id }) => {
    if (++started === 2) worker.client.close();
    await until(() => started === 2);
    if (id === "calling") await worker.client.enqueue("jobs", {});
  });
  await worker.working;
  assert.deepEqual(worker.ends, { plain: "ack", calling: "release" });
});

test("a returned Retry counts as thrown, and a generator is no handler", async (t) => {
  const { ends, client, stop } = await start(t, ["a"], async () => new Retry(5_000, "busy"));
  await until(() => ends.a);
  await stop();
  assert.equal(ends.a, "nack 5 Retry: busy");
  await assert.rejects(
    client.work("jobs", async function* () {}, { signal: AbortSignal.abort() }),
    /generator/,
  );
});

test("only the message, the causes and the stack of an error are stored and logged", async (t) => {
  const config = { headers: { authorization: "secret" } };
  const refused = Object.assign(new RangeError("refused"), { config });
  const error = new Error("failed", { cause: new AggregateError([refused]) });
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  refused.cause = error;
  const thrown: Record<string, unknown> = {
    error: Object.assign(error, { config }),
    config,
    proxy,
  };
  const { errors, warnings, stop } = await start(t, Object.keys(thrown), ({ id }) => {
    throw thrown[id];
  });
  await until(() => Object.keys(errors).length === 3);
  await stop();
  const text =
    /^Error: failed\ncaused by AggregateError\ncaused by RangeError: refused\n +at .*safety/;
  assert.match(errors.error, text);
  assert.doesNotMatch(JSON.stringify([errors, warnings]), /secret/);
});
