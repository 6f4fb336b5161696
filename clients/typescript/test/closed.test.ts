import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer as createHttp2Server } from "node:http2";
import { type AddressInfo, createServer, type Server } from "node:net";
import { test } from "node:test";
import { createServer as createTlsServer } from "node:tls";
import { Client, DdqError } from "../src/index.js";
import { certificate } from "./fake.js";

const namesLimit = (error: Error) => error.message.includes("--connections-max-count");

async function listen(server: Server): Promise<string> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Return the error of an enqueue that gives up at its first retry. */
async function firstError(address: string, tlsCa?: string): Promise<DdqError> {
  const giveUp = new AbortController();
  const client = new Client({ address, tlsCa, logger: { warn: () => giveUp.abort() } });
  const error = await client.enqueue("jobs", {}, { signal: giveUp.signal }).catch((e) => e);
  client.close();
  assert.ok(error instanceof DdqError);
  return error;
}

test("only a connection that is closed at once names the connection limit", async (t) => {
  const files = certificate(t, "server");
  const tls = { cert: readFileSync(files.cert), key: readFileSync(files.key) };
  const closing = () => createServer((socket) => socket.destroy());
  const resetting = () => createServer((s) => s.once("data", () => s.resetAndDestroy()));
  const afterHandshake = createTlsServer({ ...tls, ALPNProtocols: ["h2"] }, (socket) =>
    socket.once("data", () => socket.destroy()),
  );
  for (const [server, ca, expected] of [
    [closing(), undefined, true],
    [resetting(), undefined, true],
    [closing(), files.cert, true],
    [resetting(), files.cert, true],
    [afterHandshake, files.cert, false],
  ] as const) {
    const address = await listen(server);
    const error = await firstError(address, ca);
    server.close();
    assert.equal(namesLimit(error), expected, error.message);
    assert.deepEqual([error.name, error.reason], ["RejectedError", "NOT_CONNECTED"]);
    assert.equal(namesLimit(await firstError(address, ca)), false);
  }
});

test("only a bad gateway of a proxy names the connection limit", async () => {
  for (const status of [502, 504]) {
    const proxy = createHttp2Server((_, response) => response.writeHead(status).end());
    const error = await firstError(await listen(proxy));
    proxy.close();
    assert.equal(namesLimit(error), status === 502, error.message);
    assert.deepEqual([error.name, error.reason], ["OutcomeUnknownError", "TRANSPORT_ERROR"]);
  }
});
