import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { Socket } from "node:net";
import { test } from "node:test";
import { promisify } from "node:util";
import { after } from "../src/clock.js";
import { Code } from "../src/index.js";
import { accept, type Methods, rejection, serve } from "./fake.js";
import { queue } from "./queue.js";

const IMPORT = `const { Client } = await import("${new URL("../src/index.js", import.meta.url)}");`;
// Jest and Sinon also fake `performance`.
const FAKE = `mock.timers.enable();
  performance.now = () => 0;
  Object.defineProperty(globalThis, "performance", { value: { now: () => 0 } });`;

for (const [when, setup] of Object.entries({ before: FAKE + IMPORT, after: IMPORT + FAKE })) {
  test(`calls and workers ignore timers that are faked ${when} the import`, async (t) => {
    let count = 0;
    const batchEnqueue: Methods["batchEnqueue"] = (request) => {
      if (!count++) throw rejection(Code.Unavailable, "STORE_UNREACHABLE");
      return accept(request);
    };
    const reads = [{}, {}, { result: Buffer.of(1) }];
    const getTask = () => ({ task: reads.shift() });
    const { address, ends } = await queue(t, ["a"], { methods: { batchEnqueue, getTask } });
    const hung = await serve(t, {});
    hung.server.removeAllListeners("request");
    const source = `import { mock } from "node:test";
      ${setup}
      const client = new Client({ address: "${address.replace("127.0.0.1", "localhost")}" });
      await Promise.all(Array.from({ length: 20 }, () => client.enqueue("jobs", {})));
      const stop = new AbortController();
      await client.work("jobs", () => stop.abort(), { signal: stop.signal });
      await client.wait("jobs", "a", { timeoutMs: 60_000 });
      const hung = new Client({ address: "${hung.address}", timeoutMs: 500 });
      await hung.get("jobs", "a").catch((error) => console.log(error.name));`;
    const flags = ["--input-type=module", "-e", source];
    const { stdout } = await promisify(execFile)(process.execPath, flags, { timeout: 120_000 });
    assert.deepEqual([stdout, ends], ["RejectedError\n", { a: "ack" }]);
  });
}

test("a cancelled timer stays silent if node:net has a fake clearTimeout", async (t) => {
  const real = setTimeout;
  t.after(() => Object.assign(globalThis, { setTimeout: real }));
  Object.assign(globalThis, { setTimeout: function fake() {} });
  const callback = t.mock.fn();
  const timer = after(1, callback);
  t.mock.method(Socket.prototype, "setTimeout", () => {}, { times: 1 });
  timer.cancel();
  await new Promise<void>((resolve) => after(20, resolve));
  assert.equal(callback.mock.callCount(), 0);
});

/** Run a program with a fake clock, and return its output. No test outlasts a real HOUR. */
async function runFaked(program: string): Promise<string> {
  const source = `import { mock } from "node:test";
    const HOUR = 3_600_000;
    const every = setInterval;
    const keepTicking = () => every(() => mock.timers.tick(HOUR), 20).unref();
    ${IMPORT + FAKE + program}`;
  const flags = ["--input-type=module", "-e", source];
  return (await promisify(execFile)(process.execPath, flags, { timeout: 60_000 })).stdout;
}

for (const limit of ["maxRunMs", "graceMs"]) {
  for (const [clock, ms] of Object.entries({ fake: "HOUR", real: "1" })) {
    test(`under fake timers, the ${clock} clock reaches ${limit}`, async (t) => {
      const { address } = await queue(t, ["a"]);
      const output = await runFaked(`const stop = new AbortController();
        const handler = async ({ signal }) => {
          stop.abort();
          if (${clock === "fake"}) keepTicking();
          await new Promise((resolve) => signal.addEventListener("abort", resolve));
          console.log(signal.reason.message);
        };
        const options = { graceMs: 2 * HOUR, ${limit}: ${ms}, signal: stop.signal };
        await new Client({ address: "${address}" }).work("jobs", handler, options);`);
      assert.match(output, limit === "maxRunMs" ? /max_run/ : /stopping/);
    });
  }
}

test("a fake clock times out a call to a hung or broken server", async (t) => {
  const [hung, broken] = [await serve(t, {}), await serve(t, {})];
  hung.server.removeAllListeners("request");
  broken.server.removeAllListeners("connection").on("connection", (socket) => socket.destroy());
  const output = await runFaked(`const report = (error) => console.log(error.name, error.code);
    const hung = new Client({ address: "${hung.address}", timeoutMs: HOUR });
    const broken = new Client({ address: "${broken.address}", timeoutMs: HOUR });
    // An unknown outcome shows that the connection is open.
    const probe = () => hung.enqueue("jobs", {}, { timeoutMs: 200 }).catch((error) => error.name);
    while ((await probe()) !== "OutcomeUnknownError");
    keepTicking();
    for (const client of [hung, broken]) await client.enqueue("jobs", {}).catch(report);`);
  assert.equal(
    output,
    `OutcomeUnknownError ${Code.DeadlineExceeded}\nRejectedError ${Code.Unavailable}\n`,
  );
});
