import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { functionCall, OptionIgnoredError } from "../src/index.js";
import { accept, serve, until } from "./fake.js";
import { start } from "./queue.js";

async function knowing(t: TestContext, ...knownOptions: string[]) {
  const limits: unknown[] = [];
  const served = await serve(t, {
    batchEnqueue(request) {
      limits.push(...request.items.map(({ task }) => task?.keyLimit));
      return { ...accept(request), knownOptions };
    },
  });
  return { limits, ...served };
}

test("only a valid key limit is sent", async (t) => {
  const { client, limits } = await knowing(t, "key", "key_limit");
  for (const keyLimit of [0, -1, 1.5, 1_001, 2 ** 32 + 1, NaN, Infinity, "2", null] as number[]) {
    await assert.rejects(client.enqueue("jobs", { key: "k", keyLimit }), /from 1 to 1000/);
  }
  for (const key of [undefined, ""]) {
    await assert.rejects(client.enqueueBatch("jobs", [{}, { key, keyLimit: 1 }]), /set key/);
  }
  const misplaced: object = { keyLimit: 1 };
  await assert.rejects(client.enqueue("jobs", { key: "k" }, misplaced), /set it in the task/);
  await client.enqueue("jobs", functionCall("sync", {}, { key: "k", keyLimit: 1_000 }));
  await client.enqueueBatch("jobs", [{ key: "k", keyLimit: 1 }, { key: "k" }]);
  assert.deepEqual(limits, [1_000, 1, undefined]);
});

test("a key limit that the server ignores is an error", async (t) => {
  const { client } = await knowing(t, "key", "expire_after");
  const task = { key: "k", keyLimit: 1 };
  await assert.rejects(client.enqueue("jobs", task), /without its key_limit/);
  const [limited, plain] = await client.enqueueBatch("jobs", [task, { key: "k" }]);
  assert.ok(limited.error instanceof OptionIgnoredError && plain.result);
});

for (const prefetch of [false, true]) {
  test(`the ack of a limited task waits for no burst (prefetch: ${prefetch})`, async (t) => {
    const tasks = Array.from({ length: 40 }, (_, at) => ({ id: `${at}`, keyLimit: 40 }));
    const { ends, batches, stop } = await start(t, tasks, () => {}, { prefetch, concurrency: 40 });
    await until(() => Object.keys(ends).length === 40);
    await stop();
    assert.deepEqual(batches, Array(40).fill(1));
  });
}
