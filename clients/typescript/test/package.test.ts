import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";
import { accept, certificate, serve, until } from "./fake.js";
import { start } from "./queue.js";

const require = createRequire(import.meta.url);

test("the package loads as CommonJS, and its verdicts work in the ES module", async (t) => {
  assert.match(require.resolve("ddq"), /dist.cjs.index\.js$/);
  assert.equal(require("ddq/v1/task_pb").TaskSchema.typeName, "ddq.v1.Task");
  const { ends, stop } = await start(t, ["a"], () =>
    Promise.reject(new (require("ddq").DeadLetter)("no")),
  );
  await until(() => ends.a);
  await stop();
  assert.equal(ends.a, "dead - DeadLetter: no");
});

test("the package has a README and the project's licence, which npm always packs", () => {
  const read = (name: string) => readFileSync(new URL(`../../${name}`, import.meta.url), "utf8");
  assert.match(read("README.md"), /import { Client } from "ddq"/);
  assert.equal(read("LICENSE"), read("../../LICENSE"), "copy LICENSE to clients/typescript");
});

test("the CommonJS build looks up a host name and verifies its certificate", async (t) => {
  const files = certificate(t, "server", "DNS:localhost");
  const tls = { cert: readFileSync(files.cert), key: readFileSync(files.key) };
  const server = await serve(t, { batchEnqueue: accept }, {}, tls);
  const address = server.address.replace("127.0.0.1", "localhost");
  const client = new (require("ddq").Client)({ address, tlsCa: files.cert, timeoutMs: 20_000 });
  t.after(() => client.close());
  assert.equal((await client.enqueue("jobs", { id: "a" })).id, "a");
});
