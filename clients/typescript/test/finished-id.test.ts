import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { Code, TaskState } from "../src/index.js";
import { CANCELLED_ID, itemStatus, serve } from "./fake.js";

const UNKNOWN = itemStatus(Code.Unavailable, "WRITE_OUTCOME_UNKNOWN");
const UNREACHABLE = itemStatus(Code.Unavailable, "STORE_UNREACHABLE");
const CONFLICT = { name: "RejectedError", reason: "TASK_ID_CONFLICT" };

/** Answer each attempt with the next list of items. */
async function answering(t: TestContext, ...attempts: (typeof UNKNOWN)[][]) {
  return (await serve(t, { batchEnqueue: () => ({ results: attempts.shift() }) })).client;
}

for (const [name, earlier] of Object.entries({
  "at the first attempt": [],
  "after a definite rejection": [[UNREACHABLE]],
})) {
  test(`a cancelled id is rejected ${name}`, async (t) => {
    const client = await answering(t, ...earlier, [CANCELLED_ID]);
    await assert.rejects(client.enqueue("jobs", { id: "a" }), CONFLICT);
  });
}

test("a cancelled id succeeds if an earlier attempt may have created its task", async (t) => {
  const client = await answering(t, [UNKNOWN], [CANCELLED_ID]);
  // An error has no known_options, which must not mean that the key was ignored.
  const result = await client.enqueue("jobs", { id: "a", key: "k" });
  const { id, created, state, revision, incarnation, dueTime } = result;
  assert.deepEqual(
    [id, created, state, revision, incarnation, dueTime],
    ["a", false, TaskState.CANCELLED, 9n, 7n, timestampFromMs(1_500)],
  );
  assert.equal(JSON.parse(JSON.stringify(result)).revision, "9");
});

test("each item of a batch is judged by its own attempts and content", async (t) => {
  const different = itemStatus(Code.AlreadyExists, "TASK_ID_CONFLICT");
  const client = await answering(
    t,
    [UNKNOWN, UNREACHABLE, UNKNOWN],
    [CANCELLED_ID, CANCELLED_ID, different],
  );
  const results = await client.enqueueBatch("jobs", [{}, {}, {}]);
  assert.deepEqual(
    results.map(({ result, error }) => error?.name ?? result?.created),
    [false, "RejectedError", "OutcomeUnknownError"],
  );
});
