import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ATTEMPT_LIMIT } from "../src/attempts.js";
import { Code } from "../src/errors.js";
import { CANCELLED_ID, rejection, serve, until } from "./fake.js";

const hang = () => new Promise<never>(() => {});
const leased = () => Promise.reject(rejection(Code.FailedPrecondition, "TASK_LEASED"));
const busy = () => Promise.reject(rejection(Code.ResourceExhausted, "OVERLOADED"));
const cancelled = async () => ({ results: [CANCELLED_ID] });
const created =
  (...flags: boolean[]) =>
  async () => ({ results: flags.map((created) => ({ result: { created } })) });

/** Serve one answer per copy, but only once the first copy is overdue and the second has come. */
async function stalled(t: TestContext, ...answers: (() => Promise<object>)[]) {
  let count = 0;
  // A handler that never returns would keep its timer, and so the process, alive.
  const ended = new Promise<object>((resolve) => t.after(() => resolve({})));
  const answer = async () => {
    const own = answers[count++];
    await until(() => count > 1);
    return Promise.race([own(), ended]);
  };
  const { baseMs } = ATTEMPT_LIMIT;
  const logger = { warn: () => Object.assign(ATTEMPT_LIMIT, { baseMs }) };
  ATTEMPT_LIMIT.baseMs = 20;
  return (await serve(t, { cancel: answer, batchEnqueue: answer }, { logger })).client;
}

test("a rejection stays definite after a stall", async (t) => {
  const client = await stalled(t, leased, leased);
  await assert.rejects(client.cancel("jobs", "a"), { name: "RejectedError" });
});

test("a rejection is not definite if another copy may have had an effect", async (t) => {
  const lost = () => Promise.reject(rejection(Code.Unavailable, "WRITE_OUTCOME_UNKNOWN"));
  const client = await stalled(t, lost, leased, leased);
  await assert.rejects(client.cancel("jobs", "a"), { name: "OutcomeUnknownError" });
});

test("a cancelled id is rejected if no copy has had an effect", async (t) => {
  const client = await stalled(t, cancelled, cancelled);
  await assert.rejects(client.enqueue("jobs", {}), { name: "RejectedError" });
});

test("a hung copy that may have created a cancelled task does not hold up the call", async (t) => {
  const shortly = () => {
    ATTEMPT_LIMIT.baseMs = 20;
    return cancelled();
  };
  const { baseMs } = ATTEMPT_LIMIT;
  t.after(() => Object.assign(ATTEMPT_LIMIT, { baseMs }));
  const client = await stalled(t, hang, shortly);
  const signal = AbortSignal.timeout(30_000);
  assert.equal((await client.enqueue("jobs", {}, { signal })).created, false);
  assert.equal(signal.aborted, false);
});

for (const [name, answers] of Object.entries({
  "each copy creates one task": [created(true, false), created(false, true)],
  "the retry hangs": [created(true, true), hang],
  "the first copy hangs, and the retry fails once": [hang, busy, created(true, true)],
})) {
  test(`new tasks are reported as created if ${name}`, async (t) => {
    const client = await stalled(t, ...answers);
    for (const result of await client.enqueueBatch("jobs", [{}, {}]))
      assert.equal(result.result?.created, true);
  });
}
