import assert from "node:assert/strict";
import { test } from "node:test";
import { Retry, Snooze, TaskState } from "../src/index.js";
import { serve } from "./fake.js";

test("a delay that has just passed is raised to the server's minimum", () => {
  const delays = [-Infinity, -50, -0, 0, 0.5, 2];
  assert.deepEqual(
    delays.map((ms) => new Snooze(ms).delayMs),
    [1, 1, 1, 1, 1, 2],
  );
  assert.deepEqual(
    delays.map((ms) => new Retry(ms).delayMs),
    [0, 0, 0, 0, 0.5, 2],
  );
});

test("a delay that is no number, or never ends, is rejected", () => {
  for (const delay of [Number.NaN, Infinity, "5", null, undefined]) {
    assert.throws(() => new Snooze(delay as number), RangeError);
    assert.throws(() => new Retry(delay as number), RangeError);
  }
});

test("every form of enqueue reports the state of a finished id", async (t) => {
  const state = TaskState.CANCELLED;
  const sizes: number[] = [];
  const { client } = await serve(t, {
    batchEnqueue({ items }) {
      sizes.push(items.length);
      return { results: items.map(() => ({ result: { state } })) };
    },
  });
  const tasks = Array.from({ length: 40 }, (_, at) => ({ id: `${at}` }));
  const burst = await Promise.all(tasks.map((task) => client.enqueue("jobs", task)));
  assert.ok(sizes.includes(1) && sizes.some((size) => size > 1));
  const batch = (await client.enqueueBatch("jobs", tasks)).map(({ result }) => result);
  assert.deepEqual(new Set([...burst, ...batch].map((each) => each?.state)), new Set([state]));
});
