import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { functionCall, jsonPayload, parseJson, type RunningJob } from "../src/index.js";
import { accept, serve, until } from "./fake.js";
import { start } from "./queue.js";

test("arguments are encoded as a Python function reads them", () => {
  const args = {
    when: new Date(0),
    unset: undefined,
    big: -(2n ** 64n),
    bytes: [Buffer.from([251, 255]), new Uint8Array([1])],
    map: new Map([["a", new Set([1])]]),
  };
  assert.equal(
    functionCall("f", args).payload,
    '{"function":"f","arguments":{"when":"1970-01-01T00:00:00.000Z","big":-18446744073709551616,"bytes":["-_8=","AQ=="],"map":{"a":[1]}}}',
  );
  assert.throws(() => functionCall("f", { price: Number.NaN }), /price is NaN/);
  assert.throws(() => functionCall("f", { when: new Date("soon") }), /when is Invalid Date/);
  assert.throws(() => functionCall("f", [7] as never), /args has the type Array/);
  assert.throws(() => jsonPayload(undefined), /JSON has no undefined/);
});

test("the values that all libraries share are written and read alike", async (t) => {
  const rows: { type: string; value: never; json: string[] }[] = JSON.parse(
    readFileSync("../../tests/conformance/json_values.json", "utf8"),
  );
  const convert = (type: string, value: string) => {
    if (type === "bytes") return Buffer.from(value, "base64");
    return type === "time" ? new Date(value) : value;
  };
  const texts = rows.flatMap(({ json }) => json);
  const tasks = texts.map((id) => ({ id, payload: Buffer.from(id) }));
  const read: Record<string, string> = {};
  const { stop } = await start(t, tasks, (job) => (read[job.id] = job.json()));
  await until(() => texts.every((text) => text in read));
  await stop();
  for (const { type, value, json } of rows) {
    const expected = convert(type, value);
    assert.ok(json.includes(jsonPayload(expected)), jsonPayload(expected));
    for (const text of json) assert.deepEqual(convert(type, read[text]), expected);
  }
});

test("no integer changes on its way", async (t) => {
  const ids = [2n ** 53n, 2n ** 60n + 1n, -(2n ** 63n) - 1n, 10n ** 400n];
  const value = { ids, others: [2 ** 53 - 1, 0.1 + 0.2, 1e21, 1.5e300, "1152921504606846977"] };
  const read: unknown[] = [];
  const tasks = [{ id: "a", payload: Buffer.from(jsonPayload(value)) }];
  const { stop } = await start(t, tasks, (job) => read.push(job.json()));
  await until(() => read.length);
  await stop();
  assert.deepEqual(read, [value]);
  assert.equal(parseJson("9007199254740993"), 9007199254740993n);
  assert.equal(parseJson(jsonPayload(-(2 ** 60))), -(2n ** 60n));
  assert.throws(() => parseJson('{"size":-1E+999}'), /size is too large/);
});

test("results survive JSON.stringify, and keep their types", async (t) => {
  const dueTime = { seconds: 7n };
  const { client } = await serve(t, {
    batchEnqueue: accept,
    cancel: () => ({ result: {} }),
    reschedule: () => ({ dueTime }),
    getTask: () => ({ task: { dueTime, payload: Buffer.from("ada") } }),
  });
  const task = await client.get("jobs", "a");
  const others = [
    await client.enqueue("jobs", {}),
    await client.enqueueBatch("jobs", [{}]),
    await client.cancel("jobs", "a"),
    await client.reschedule("jobs", "a", {}),
  ];
  const [copy] = JSON.parse(JSON.stringify([task, ...others]));
  assert.deepEqual([copy.dueTime.seconds, copy.payload], ["7", "YWRh"]);
  assert.equal(structuredClone(task).dueTime?.seconds, 7n);
});

test("a job has its JSON payload, its deadline, and knows its last attempt", async (t) => {
  const payload = Buffer.from(jsonPayload({ name: "Zoë" }));
  const retryPolicy = { maxAttempts: 2 };
  const tasks = [
    { id: "a", attempt: 1, retryPolicy, payload },
    { id: "b", attempt: 2, retryPolicy, deadline: { seconds: 600n } },
  ];
  const jobs: RunningJob[] = [];
  const { stop } = await start(t, tasks, (job) => jobs.push(job));
  await until(() => jobs.length === 2);
  await stop();
  assert.equal(jobs[0].json<{ name: string }>().name, "Zoë");
  assert.deepEqual(
    jobs.map((job) => [job.deadline, job.isLastAttempt]),
    [
      [undefined, false],
      [new Date(600_000), true],
    ],
  );
  assert.equal(JSON.parse(JSON.stringify(jobs[1])).task.deadline.seconds, "600");
});
