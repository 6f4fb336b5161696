import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import {
  createSecureServer,
  createServer,
  type SecureServerOptions,
  type ServerHttp2Session,
} from "node:http2";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { create } from "@bufbuild/protobuf";
import { anyPack } from "@bufbuild/protobuf/wkt";
import { Code as CodeNumber, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { connectNodeAdapter } from "@connectrpc/connect-node";
import { ATTEMPT_LIMIT } from "../src/attempts.js";
import { Code } from "../src/errors.js";
import { Client, type ClientOptions } from "../src/index.js";
import {
  type BatchEnqueueRequest,
  DelayQueueService,
} from "../src/stubs/ddq/v1/delay_queue_service_pb.js";
import { ErrorInfoSchema } from "../src/stubs/error_details_pb.js";

// Tests count requests, so a slow machine must not cause a retry.
ATTEMPT_LIMIT.baseMs = 600_000;

export type Methods = Partial<ServiceImpl<typeof DelayQueueService>>;

/** Serve these methods until the test ends, and return a client with the list of its warnings. */
export async function serve(
  t: TestContext,
  methods: Methods,
  options: ClientOptions = {},
  tls?: SecureServerOptions,
) {
  const adapter = connectNodeAdapter({
    routes: (router) => router.service(DelayQueueService, methods),
  });
  const server = tls ? createSecureServer(tls, adapter) : createServer(adapter);
  const sessions: ServerHttp2Session[] = [];
  server.on("session", (session) => sessions.push(session));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const warnings: string[] = [];
  const client = new Client({ address, logger: { warn: (m) => warnings.push(m) }, ...options });
  const disconnect = () => sessions.splice(0).map((session) => session.destroy());
  t.after(() => {
    client.close();
    disconnect();
    server.close();
  });
  return { client, warnings, server, address, sessions, disconnect };
}

export const accept = ({ items }: BatchEnqueueRequest) => ({
  results: items.map(({ task }) => ({ result: { id: task?.id, created: true } })),
});

export function folder(t: TestContext): string {
  const path = mkdtempSync(join(tmpdir(), "ddq-"));
  t.after(() => rmSync(path, { recursive: true }));
  return path;
}

/** Return the paths of a self-signed certificate for the host and of its key. */
export function certificate(t: TestContext, name: string, host = "IP:127.0.0.1") {
  const [cert, key] = [join(folder(t), "cert"), join(folder(t), "key")];
  const request = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1".split(" ");
  const names = ["-subj", `/CN=${name}`, "-addext", `subjectAltName=${host}`];
  execFileSync("openssl", [...request, ...names, "-out", cert, "-keyout", key], { stdio: "pipe" });
  return { cert, key };
}

export function rejection(code: Code, reason: string): ConnectError {
  const details = [{ desc: ErrorInfoSchema, value: { reason, domain: "ddq.v1" } }];
  return new ConnectError("from the fake server", CodeNumber[code], undefined, details);
}

export function itemStatus(code: Code, reason: string, metadata: Record<string, string> = {}) {
  const info = create(ErrorInfoSchema, { reason, domain: "ddq.v1", metadata });
  return { status: { code: CodeNumber[code], details: [anyPack(ErrorInfoSchema, info)] } };
}

/** The answer to an enqueue of a cancelled task's id and content. */
export const CANCELLED_ID = itemStatus(Code.AlreadyExists, "TASK_ID_CONFLICT", {
  same_content: "true",
  state: "CANCELLED",
  revision: "9",
  incarnation: "7",
  due_ms: "1500",
});

export async function until(condition: () => unknown): Promise<void> {
  for (const deadline = Date.now() + 60_000; !condition(); await sleep(5)) {
    if (Date.now() > deadline) throw new Error(`never true: ${condition}`);
  }
}
