import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { Code, type Handler } from "../src/index.js";
import { accept, itemStatus, type Methods, rejection, serve, until } from "./fake.js";
import { returnOnAbort, start } from "./queue.js";

const tenant = new AsyncLocalStorage<string>();
const LOST = itemStatus(Code.FailedPrecondition, "LEASE_LOST");

/** Return a logger that notes the tenant of each message, and then sets its own. */
function loggerInto(seen: unknown[]) {
  return {
    warn() {
      seen.push(tenant.getStore());
      tenant.enterWith("logger");
    },
  };
}

for (const prefetch of [false, true]) {
  test(`with prefetch ${prefetch}, each handler starts in the context of work()`, async (t) => {
    const seen: unknown[] = [];
    const handler: Handler = ({ id }) => {
      seen.push(tenant.getStore());
      tenant.enterWith(id);
    };
    const setup = { prefetch, concurrency: 2 };
    const { stop } = await tenant.run("worker", () => start(t, [..."abcd"], handler, setup));
    await until(() => seen.length === 4);
    await stop();
    assert.deepEqual(seen, Array(4).fill("worker"));
  });
}

test("a failure is logged in its task's context, and a batch of acks in the worker's", async (t) => {
  const seen: unknown[] = [];
  const handler: Handler = ({ id }) => {
    tenant.enterWith(id);
    if (id === "failing") throw new Error("no");
  };
  const methods: Methods = { batchAck: ({ items }) => ({ results: items.map(() => LOST) }) };
  const setup = { methods, client: { logger: loggerInto(seen) } };
  const tasks = ["failing", "a", "b"];
  const { stop } = await tenant.run("worker", () => start(t, tasks, handler, setup));
  await until(() => seen.length === 3);
  await stop();
  assert.deepEqual(seen, ["failing", "worker", "worker"]);
});

test("the listeners of a signal run in the context of their own task", async (t) => {
  const seen: Record<string, unknown> = {};
  const handler: Handler = (job) => {
    tenant.enterWith(job.id);
    job.signal.addEventListener("abort", () => (seen[job.id] = tenant.getStore()));
    return returnOnAbort(job);
  };
  const methods = { batchExtend: () => ({ results: [LOST, LOST] }) };
  const { stop } = await start(t, ["a", "b"], handler, { methods, grantMs: 9_000 });
  await until(() => "a" in seen && "b" in seen);
  await stop();
  assert.deepEqual(seen, { a: "a", b: "b" });
});

test("a request that callers share runs in the context of none of them", async (t) => {
  const seen: unknown[] = [];
  const batchEnqueue: Methods["batchEnqueue"] = (request) => {
    if (request.items.length > 1 && !seen.length)
      throw rejection(Code.Unavailable, "STORE_UNREACHABLE");
    return accept(request);
  };
  const { client } = await serve(t, { batchEnqueue }, { logger: loggerInto(seen) });
  const names = Array.from({ length: 20 }, (_, at) => `${at}`);
  const enqueue = () => client.enqueue("jobs", {}).then(() => tenant.getStore());
  assert.deepEqual(await Promise.all(names.map((name) => tenant.run(name, enqueue))), names);
  assert.deepEqual(seen, [undefined]);
});
