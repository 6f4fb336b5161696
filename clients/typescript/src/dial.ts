import dns from "node:dns";
import { type ClientHttp2Session, connect, type SecureClientSessionOptions } from "node:http2";
import { isIP } from "node:net";
import tls from "node:tls";
import type { Endpoint, Target } from "./address.js";
import { after } from "./clock.js";
import { AT_CONNECTION_LIMIT } from "./errors.js";
import { aborted, atMost, onAbort, within } from "./time.js";

const CONNECT_TIMEOUT_MS = 10_000;
const QUERY_TIMEOUT_MS = 2_000;
/** How long an address may be silent before the next address is tried beside it. */
export const HEAD_START_MS = 250;

/**
 * Connect to the first address of a target whose server sends its HTTP/2 settings. A TCP handshake
 * proves too little, because the kernel of a frozen server still completes it. The address
 * with the key `preferred` is tried first.
 */
export function dial(
  origin: string,
  target: Target,
  options: SecureClientSessionOptions,
  signal: AbortSignal,
  preferred?: string,
): Promise<ClientHttp2Session> {
  return within([signal], async (over, end) => {
    const limit = after(CONNECT_TIMEOUT_MS, () => end(new Error("no response")));
    const ended = aborted(over);
    const sessions: ClientHttp2Session[] = [];
    const failures: Promise<Error>[] = [];
    let winner: ClientHttp2Session | undefined;
    try {
      const all = (await Promise.race([addressesOf(target, over), ended])) ?? [];
      const first = all.filter((each) => keyOf(each) === preferred);
      for (const address of new Set([...first, ...all])) {
        if (over.aborted) break;
        const session = connect(origin, { ...options, ...routeTo(address, origin) });
        sessions.push(session);
        session.once("remoteSettings", () => {
          winner ??= session;
          end();
        });
        const failure = endOf(session, origin.startsWith("https:"));
        failures.push(failure);
        await atMost(HEAD_START_MS, failure, over);
      }
      const errors = await Promise.race([Promise.all(failures), ended]);
      if (winner && !signal.aborted) return winner;
      winner = undefined;
      // The error of a server that was reached, such as a bad certificate, says the most.
      throw errors?.find((error) => !("syscall" in error)) ?? errors?.[0] ?? over.reason;
    } finally {
      limit.cancel();
      for (const session of sessions) if (session !== winner) session.destroy();
    }
  });
}

export function keyOf(address: Endpoint | string): string {
  return typeof address === "string" ? address : `${address.host} ${address.port}`;
}

/** Begin to connect to one server, without keeping the process alive. */
export function dialOne(
  origin: string,
  server: Endpoint,
  options: SecureClientSessionOptions,
): ClientHttp2Session {
  const session = connect(origin, { ...options, ...routeTo(server, origin) });
  session.on("error", () => {}).unref();
  return session;
}

/** Return why a session ended. The listener stays, since an unheard error would end the process. */
async function endOf(session: ClientHttp2Session, usesTls: boolean): Promise<Error> {
  // A server at its connection limit sends nothing, so it completes no TLS handshake.
  let isSecured = false;
  session.once("connect", () => {
    isSecured = usesTls;
  });
  const failure = await new Promise<NodeJS.ErrnoException | undefined>((resolve) => {
    session.on("error", resolve).once("close", () => resolve(undefined));
  });
  const error = failure ?? new Error("the server closed the connection");
  const wasClosed = !failure || failure.code === "ECONNRESET" || failure.code === "EPIPE";
  if (wasClosed && !isSecured) {
    const causes = usesTls ? "be starting, or" : "be starting, require TLS, or be";
    error.message += `; the server may ${causes} ${AT_CONNECTION_LIMIT}`;
  }
  return error;
}

/** Return the target's servers, with the IP addresses of a name instead of the name. */
export async function addressesOf({ servers, nameServer }: Target, signal: AbortSignal) {
  const [first] = servers;
  if (typeof first === "string" || isIP(first.host)) return servers;
  const hosts = await (nameServer ? query(nameServer, first.host, signal) : lookUp(first.host));
  return hosts.map((host) => ({ host, port: first.port }));
}

function lookUp(name: string): Promise<string[]> {
  return new Promise((resolve, reject) => {
    dns.lookup(name, { all: true }, (error, all) =>
      error ? reject(error) : resolve(all.map(({ address }) => address)),
    );
  });
}

async function query(nameServer: string, name: string, signal: AbortSignal): Promise<string[]> {
  const resolver = new dns.promises.Resolver({ timeout: QUERY_TIMEOUT_MS, tries: 2 });
  resolver.setServers([nameServer]);
  const queries = [resolver.resolve4(name), resolver.resolve6(name)];
  onAbort(signal, () => resolver.cancel());
  const hosts = (await Promise.all(queries.map((each) => each.catch(() => [])))).flat();
  // Without an answer, the first query has the error.
  return hosts.length ? hosts : queries[0];
}

/** Return the options that connect to this address, while TLS verifies the name of the origin. */
function routeTo(address: Endpoint | string, origin: string): SecureClientSessionOptions {
  const name = new URL(origin).hostname.replace(/^\[|]$/g, "");
  return {
    ...(typeof address === "string" ? { path: address } : address),
    // TLS allows no IP address as a server name.
    servername: isIP(name) ? "" : name,
    checkServerIdentity: (_, certificate) => tls.checkServerIdentity(name, certificate),
  };
}
