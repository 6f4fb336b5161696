import assert from "node:assert/strict";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { parseAddress } from "../src/address.js";
import { Client, type ClientOptions } from "../src/index.js";
import { accept, certificate, folder, serve } from "./fake.js";

function open(t: TestContext, address: string, options: ClientOptions = {}): Client {
  const client = new Client({ address, logger: { warn() {} }, ...options });
  t.after(() => client.close());
  return client;
}

/** Enqueue, and give up at the first retry. */
function enqueueOnce(t: TestContext, address: string, options: ClientOptions = {}) {
  const giveUp = new AbortController();
  const client = open(t, address, { ...options, logger: { warn: () => giveUp.abort() } });
  return client.enqueue("jobs", {}, { signal: giveUp.signal });
}

test("each form of an address names its servers", () => {
  for (const [address, expected] of Object.entries({
    " Queue_1.test:80\n": "queue_1.test 80",
    "queue.test": "queue.test 443",
    "127.1:1": "127.0.0.1 1",
    "[::1]:1": "::1 1",
    "unix:1": "unix 1",
    "dns:1": "dns 1",
    "dns:queue.test": "queue.test 443",
    "dns:///[::1]:1": "::1 1",
    "ipv4:///127.0.0.1:1, 127.0.0.2:2,": "127.0.0.1 1,127.0.0.2 2",
    "ipv6:[::1]:1,[fe80::1%25lo]:2": "::1 1,fe80::1%lo 2",
    "unix:a b": "a b",
    "unix:///a%20b": "/a b",
    "unix:~/a": `${homedir()}/a`,
  })) {
    const { servers } = parseAddress(address, true);
    const texts = servers.map((s) => (typeof s === "string" ? s : `${s.host} ${s.port}`));
    assert.equal(texts.join(), expected);
  }
});

test("an address that cannot work is named in the error", () => {
  const wrong = `localhost a:65536 a:1,b:2 a,b:2 ::1:1 grpc://a:1 xds:///a dns://a:1 dns://a/b:1 unix:
    unix://a/b unix:/${"a".repeat(107)} ipv4: ipv4:, ipv4:a:1 ipv4:[::1]:1 ipv4:127.0.0.1:1,127.0.0.2`;
  for (const address of ["", ...wrong.split(/\s+/)]) {
    const namesIt = ({ message }: Error) => message.startsWith(`address is "${address}"; give `);
    assert.throws(() => new Client({ address }), namesIt, address);
  }
});

test("the path of an abstract socket begins with a zero", () => {
  assert.deepEqual(parseAddress("unix-abstract:a", false).servers, ["\0a"]);
});

test("a token needs TLS if any server of a list is remote", () => {
  const address = "ipv4:127.0.0.1:1,192.0.2.1:1";
  assert.throws(() => new Client({ address, token: "t" }), /unencrypted/);
});

test("a client moves on to the next server of a list", async (t) => {
  const methods = { batchEnqueue: accept };
  const servers = [await serve(t, methods), await serve(t, methods)];
  const address = `ipv4:${servers.map((each) => each.address)}`;
  const client = open(t, address, { token: "t" });
  for (const { server, disconnect } of servers) {
    assert.ok((await client.enqueue("jobs", {})).created);
    server.close();
    disconnect();
  }
  await assert.rejects(enqueueOnce(t, address), new RegExp(`not sent to ${address}`));
});

test("TLS verifies a host's name, or the first address of a list", async (t) => {
  const files = certificate(t, "server", "IP:127.0.0.2,DNS:localhost");
  const tls = { cert: readFileSync(files.cert), key: readFileSync(files.key) };
  const { address } = await serve(t, { batchEnqueue: accept }, {}, tls);
  const [, port] = address.split(":");
  const enqueue = (address: string) => enqueueOnce(t, address, { tlsCa: files.cert });
  assert.ok((await enqueue(`ipv4:127.0.0.2:${port},${address}`)).created);
  assert.ok((await enqueue(`dns:///localhost:${port}`)).created);
  await assert.rejects(enqueue(`ipv4:${address}`), /does not match/);
});

test("a Unix socket takes a token without TLS", async (t) => {
  const { server } = await serve(t, { batchEnqueue: accept });
  const path = join(folder(t), "socket");
  server.close();
  await once(server.listen(path), "listening");
  assert.ok((await enqueueOnce(t, `unix://${path}`, { token: "t" })).created);
});

test("an address can choose its name server", async (t) => {
  const { address } = await serve(t, { batchEnqueue: accept });
  const names = createSocket("udp4", (query, peer) => {
    const question = query.subarray(12, query.indexOf(0, 12) + 5);
    const count = Number(question.at(-3) === 1);
    // One record for 127.0.0.1 if the type is A, and otherwise none.
    const header = Buffer.from(`81800001000${count}00000000`, "hex");
    const answer = Buffer.from("c00c000100010000000000047f000001".repeat(count), "hex");
    names.send([query.subarray(0, 2), header, question, answer], peer.port, peer.address);
  });
  await once(names.bind(0, "127.0.0.1"), "listening");
  t.after(() => names.close());
  const target = `dns://127.0.0.1:${names.address().port}/queue.test:${address.split(":")[1]}`;
  assert.ok((await open(t, target).enqueue("jobs", {})).created);
});
