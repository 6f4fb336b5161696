import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ISOLATION } from "../src/rounds.js";
import { until } from "./fake.js";
import { expired, type Queued, start } from "./queue.js";

// No pause ends by time, however slow the machine is.
Object.assign(ISOLATION, { aloneMs: 90_000, turnMs: 80_000, forgetMs: 600_000, holdMs: 0 });

/** Run these tasks after a first suspect, which has narrowed the polls. */
function afterSuspect(t: TestContext, first: Queued, rest: Queued[], during = () => {}) {
  const tasks = [first];
  const handler = () => {
    tasks.push(...rest.splice(0));
    during();
  };
  return start(t, tasks, handler, { concurrency: 50 });
}

for (const [name, maxAttempts, widths] of [
  ["double after ten suspects", 5, [...Array(9).fill(1), 2, 4, 8]],
  ["of last attempts stay single", 3, Array(23).fill(1)],
] as const) {
  test(`rounds ${name}`, async (t) => {
    const [first, ...rest] = Array.from({ length: 24 }, (_, at) =>
      expired(`${at}`, 3, maxAttempts),
    );
    const { ends, polls, stop } = await afterSuspect(t, first, rest);
    await until(() => ends[23]);
    await stop();
    assert.deepEqual(polls.slice(1, widths.length + 1), widths);
    assert.deepEqual(Object.values(ends), Array(24).fill("ack"));
  });
}

test("a last attempt joins no wider round", async (t) => {
  const [first, ...rest] = Array.from({ length: 11 }, (_, at) => expired(`${at}`, 3));
  const { ends, stop } = await afterSuspect(t, first, [...rest, expired("last", 5)]);
  await until(() => ends.last && ends[10]);
  await stop();
  assert.deepEqual([ends[10], ends.last], ["ack", "release"]);
});

test("after long pauses, the tasks behind the suspects get a turn", async (t) => {
  const now = performance.now.bind(performance);
  let skippedMs = 0;
  t.mock.method(performance, "now", () => now() + skippedMs);
  const rest = [expired("second", 2, 2), "behind"];
  const { ends, stop } = await afterSuspect(t, expired("first", 2, 2), rest, () => {
    skippedMs = ISOLATION.aloneMs;
  });
  await until(() => ends.behind && ends.second);
  await stop();
  assert.deepEqual(ends, { first: "ack", second: "snooze 80", behind: "ack" });
});

test("the first suspect pauses other clients, and later ones only their last retries", async (t) => {
  const others: Queued[] = [];
  const other = await start(t, others, () => {});
  const suspects = [expired("first", 3)];
  let besideFirst = {};
  const worker = await start(t, suspects, async ({ id }) => {
    if (id === "first") {
      others.push("early");
      // A worker that polls would take the task in the time of these calls.
      for (let at = 0; at < 50; at++) await other.client.get("jobs", "early").catch(() => {});
      besideFirst = { ...other.ends };
      suspects.push(expired("second", 3));
      return;
    }
    others.push({ id: "plain", attempt: 1, retryPolicy: { maxAttempts: 1 } });
    await until(() => other.ends.plain);
    others.push({ id: "last", attempt: 2, retryPolicy: { maxAttempts: 2 } });
    await until(() => other.ends.last);
  });
  await until(() => worker.ends.second);
  await Promise.all([worker.stop(), other.stop()]);
  assert.deepEqual(besideFirst, {});
  assert.deepEqual(other.ends, { early: "ack", plain: "ack", last: "release" });
});

test("in another topic, a suspect holds back only the tasks at risk", async (t) => {
  const codes: Queued[] = [];
  const other = await start(t, codes, () => {}, { topic: "codes" });
  const worker = await start(t, [expired("report", 3)], async () => {
    const only = { id: "only", attempt: 1, retryPolicy: { maxAttempts: 1 } };
    codes.push(expired("mail", 3), only, "healthy");
    await until(() => Object.keys(other.ends).length === 3);
  });
  await until(() => worker.ends.report);
  await Promise.all([worker.stop(), other.stop()]);
  assert.deepEqual(other.ends, { mail: "snooze 90", only: "snooze 1", healthy: "ack" });
});
