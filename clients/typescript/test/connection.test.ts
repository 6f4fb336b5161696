import assert from "node:assert/strict";
import dns from "node:dns";
import { once } from "node:events";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import type { TLSSocket } from "node:tls";
import { Client, Code } from "../src/index.js";
import { accept, certificate, folder, type Methods, rejection, serve, until } from "./fake.js";
import { returnOnAbort, start } from "./queue.js";

const logger = { warn() {} };

test("TLS verifies the server, and a rotated certificate is used once its key matches", async (t) => {
  const [own, old, next] = ["server", "old", "next"].map((name) => certificate(t, name));
  const [cert, key, ...ca] = [own.cert, own.key, old.cert, next.cert].map((path) =>
    readFileSync(path),
  );
  const options = { tlsCa: own.cert, tlsCert: old.cert, tlsKey: old.key };
  const tls = { cert, key, ca, requestCert: true };
  const { client, server, address, disconnect } = await serve(
    t,
    { batchEnqueue: accept },
    options,
    tls,
  );
  const names: unknown[] = [];
  server.on("secureConnection", (socket: TLSSocket) =>
    names.push(socket.getPeerCertificate().subject.CN),
  );
  for (const file of ["cert", "key"] as const) {
    copyFileSync(next[file], old[file]);
    disconnect();
    await client.enqueue("jobs", {});
  }
  assert.deepEqual(names, ["old", "next"]);

  const giveUp = new AbortController();
  const warn = (text: string) => giveUp.abort(text);
  const distrusting = new Client({ address, tls: true, logger: { warn } });
  const refused = { name: "RejectedError", message: /self.signed/ };
  await assert.rejects(distrusting.enqueue("jobs", {}, { signal: giveUp.signal }), refused);
});

test("a worker acks with a token that was rotated during the attempt", async (t) => {
  const tokenFile = join(folder(t), "token");
  writeFileSync(tokenFile, "old");
  const seen: unknown[] = [];
  const batchAck: Methods["batchAck"] = (_, { requestHeader }) => {
    if (seen.push(requestHeader.get("authorization")) > 1) return { results: [{}] };
    writeFileSync(tokenFile, "new");
    throw rejection(Code.Unauthenticated, "UNAUTHENTICATED");
  };
  const { stop } = await start(t, ["a"], () => {}, {
    methods: { batchAck },
    client: { tokenFile },
  });
  await until(() => seen.length);
  await stop();
  assert.deepEqual(seen, ["Bearer old", "Bearer new"]);
});

test("a producer and a worker continue when every connection gets a GOAWAY", async (t) => {
  const ids: string[] = [];
  const known = new Set<string>();
  const batchEnqueue: Methods["batchEnqueue"] = (request) => {
    const id = request.items[0].task?.id as string;
    // As in ddq, the retry of an enqueue adds no second task.
    if (!known.has(id)) ids.push(id);
    known.add(id);
    return accept(request);
  };
  const { client, server, sessions, ends, stop } = await start(t, ids, () => {}, {
    methods: { batchEnqueue },
  });
  // As a proxy does that limits the requests of a connection.
  server.on("stream", (stream) => stream.id === 5 && stream.session?.close());
  await Promise.all(
    [1, 2, 3].map(async (lane) => {
      for (let at = 0; at < 5; at++) await client.enqueue("jobs", { id: `${lane}-${at}` });
    }),
  );
  await until(() => Object.keys(ends).length === 15);
  await stop();
  assert.deepEqual(new Set(Object.values(ends)), new Set(["ack"]));
  assert.ok(sessions.length > 4);
});

test("a name is looked up again for each connection, and all its addresses are tried", async (t) => {
  const { address } = await serve(t, { batchEnqueue: accept });
  const answers = [["127.0.0.2"], ["127.0.0.2", "127.0.0.1"]];
  t.mock.method(dns, "lookup", (_: string, __: object, done: (...reply: unknown[]) => void) => {
    setImmediate(
      done,
      null,
      answers.shift()?.map((address) => ({ address, family: 4 })),
    );
  });
  const client = new Client({ address: address.replace("127.0.0.1", "localhost"), logger });
  t.after(() => client.close());
  assert.equal((await client.enqueue("jobs", {})).created, true);
  assert.deepEqual(answers, []);
});

test("a heartbeat without a reply moves the worker to a new connection", async (t) => {
  const setup = {
    grantMs: 6_000,
    graceMs: 0,
    methods: { extend: () => new Promise<never>(() => {}) },
  };
  const { sessions, stop } = await start(t, ["a"], returnOnAbort, setup);
  await until(() => sessions.length > 1);
  await stop();
});

test("calls in flight are limited, and uploads do not hold up other calls", async (t) => {
  const gate = new EventTarget();
  const opened = once(gate, "open");
  const held = { uploads: 0, small: 0 };
  const { client } = await serve(t, {
    async batchEnqueue(request) {
      held[request.topic as keyof typeof held]++;
      await opened;
      return accept(request);
    },
  });
  const many = (length: number, topic: string, payload: string) =>
    Array.from({ length }, () => client.enqueueBatch(topic, [{ payload }]));
  const calls = [...many(20, "uploads", "x".repeat(100_000)), ...many(110, "small", "")];
  await until(() => held.uploads >= 8 && held.small >= 100);
  const waiting = client.enqueue("small", {}, { timeoutMs: 50 });
  await assert.rejects(waiting, { name: "RejectedError" });
  assert.deepEqual(held, { uploads: 8, small: 100 });
  gate.dispatchEvent(new Event("open"));
  await Promise.all(calls);
});
