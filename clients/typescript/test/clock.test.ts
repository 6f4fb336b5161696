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
    const { address, ends } = await queue(t, ["a"], { methods: { batchEnqueue } });
    const hung = await serve(t, {});
    hung.server.removeAllListeners("request");
    const source = `import { mock } from "node:test";
      ${setup}
      const client = new Client({ address: "${address.replace("127.0.0.1", "localhost")}" });
      await Promise.all(Array.from({ length: 20 }, () => client.enqueue("jobs", {})));
      const stop = new AbortController();
      await client.work("jobs", () => stop.abort(), { signal: stop.signal });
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
