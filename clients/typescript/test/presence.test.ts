import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import { test } from "node:test";
import { durationMs } from "@bufbuild/protobuf/wkt";
import { Code } from "../src/index.js";
import { TIMING } from "../src/presence.js";
import type { ReportWorkerRequest } from "../src/stubs/ddq/v1/delay_queue_service_pb.js";
import { VERSION } from "../src/version.js";
import { type Methods, rejection, until } from "./fake.js";
import { start } from "./queue.js";

// The long timeouts keep a slow machine from losing a report.
Object.assign(TIMING, { intervalMs: 20, timeoutMs: 60_000, lastTimeoutMs: 60_000 });

/** Record the reports, and reject them. */
function recorder() {
  const reports: ReportWorkerRequest[] = [];
  const methods: Methods = {
    reportWorker(report) {
      reports.push(report);
      throw rejection(Code.Unimplemented, "UNIMPLEMENTED");
    },
  };
  async function first(matches: (report: ReportWorkerRequest) => unknown) {
    await until(() => reports.some(matches));
    return reports.find(matches) as ReportWorkerRequest;
  }
  return { methods, first };
}

test("a worker reports while idle, full and draining, and then its stop", async (t) => {
  const { methods, first } = recorder();
  const ids: string[] = [];
  const finish = new AbortController();
  const finished = once(finish.signal, "abort");
  const setup = { methods, concurrency: 7, graceMs: 600_000 };
  const { ends, workerIds, warnings, stop } = await start(t, ids, () => finished, setup);
  t.after(() => finish.abort());
  const idle = await first(() => true);
  assert.deepEqual(
    [idle.name, idle.library, idle.libraryVersion],
    [`${hostname()}:${process.pid}`, "ddq-typescript", VERSION],
  );
  assert.deepEqual(
    [idle.topics, idle.slots, idle.busySlots, idle.draining],
    [["jobs"], 7, 0, false],
  );

  ids.push("oldest");
  await first(({ busySlots }) => busySlots === 1);
  ids.push(..."bcdefg");
  const { tasks } = await first(({ busySlots }) => busySlots === 7);
  const names = tasks.map(({ topic, id }) => `${topic}/${id}`);
  assert.deepEqual(names, ["jobs/oldest", "jobs/b", "jobs/c", "jobs/d", "jobs/e"]);
  const [oldestMs, nextMs] = tasks.map(({ heldFor }) => (heldFor ? durationMs(heldFor) : 0));
  assert.ok(oldestMs > 0 && oldestMs >= nextMs);

  const stopping = stop();
  const draining = await first((report) => report.draining);
  assert.deepEqual([draining.busySlots, draining.stopped], [7, false]);
  finish.abort();
  await stopping;
  const last = await first((report) => report.stopped);
  assert.deepEqual([last.workerId, last.busySlots], [idle.workerId, 0]);
  assert.deepEqual([...workerIds], [idle.workerId]);
  assert.deepEqual(Object.values(ends), Array(7).fill("ack"));
  assert.deepEqual(warnings, []);
});

test("each worker has its own id and the given name", async (t) => {
  const { methods, first } = recorder();
  const ids = new Set<string>();
  for (const name of ["mail é", "billing"]) {
    const { stop } = await start(t, [], () => {}, { methods, name });
    ids.add((await first((report) => report.name === name)).workerId);
    await stop();
  }
  assert.equal(ids.size, 2);
});

test("a name must be text, and is no option of a call", async (t) => {
  const { client, working } = await start(t, [], () => {}, { name: {} as string });
  await assert.rejects(working, /name is an object; give a string/);
  await assert.rejects(client.get("jobs", "a", { name: "a" } as object), /unknown option "name"/);
});

test("the version is that of the release", () => {
  const source = readFileSync("../../ddq/__init__.py", "utf8");
  const release = /__version__ = "(.+)"/.exec(source)?.[1];
  assert.equal(VERSION, release, `set VERSION to ${release} in clients/typescript/src/version.ts`);
  // npm would keep an older library of the same version from its cache.
  for (const file of ["package.json", "package-lock.json"]) {
    const { version } = JSON.parse(readFileSync(file, "utf8"));
    assert.equal(version, release, `set the version to ${release} in clients/typescript/${file}`);
  }
});
