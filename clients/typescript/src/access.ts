import { isUtf8 } from "node:buffer";
import { closeSync, openSync, readSync } from "node:fs";
import { createSecureContext } from "node:tls";
import { isLocal, parseAddress } from "./address.js";
import { checkFlag } from "./options.js";

const TOKEN_MAX_KIB = 64;
const PEM_MAX_KIB = 4_096;

/** The server and the credentials. Each unset field comes from its environment variable. */
export interface AccessOptions {
  /** DDQ_ADDRESS, such as host:port, ipv4:IP:PORT,IP:PORT or unix:PATH. Default 127.0.0.1:50051. */
  address?: string;
  /** DDQ_TLS: use TLS and trust Node's certificate authorities. */
  tls?: boolean;
  /** DDQ_TLS_CA: a PEM file with the authorities to trust instead. Implies `tls`. */
  tlsCa?: string;
  /** DDQ_TLS_CERT: a PEM file with the client's certificate. Implies `tls`. */
  tlsCert?: string;
  /** DDQ_TLS_KEY: a PEM file with the certificate's key. Default `tlsCert`. */
  tlsKey?: string;
  /** DDQ_TOKEN. */
  token?: string;
  /** DDQ_TOKEN_FILE: a file with the token, which is read again for each request. */
  tokenFile?: string;
  /** DDQ_PLAIN_TOKEN: send the token to another machine without TLS. */
  plainToken?: boolean;
}

export function loadAccess(options: AccessOptions) {
  checkFlag("plainToken", options.plainToken);
  if (typeof options.tls === "object" && Object.keys(options.tls ?? {}).length) {
    throw new TypeError("tls is an object; give true, or files in tlsCa, tlsCert and tlsKey");
  }
  const { env } = process;
  const address = options.address ?? (env.DDQ_ADDRESS || "127.0.0.1:50051");
  const ca = options.tlsCa ?? env.DDQ_TLS_CA;
  const cert = options.tlsCert ?? env.DDQ_TLS_CERT;
  const key = (options.tlsKey ?? env.DDQ_TLS_KEY) || cert;
  const { token, tokenFile } =
    (options.token ?? options.tokenFile) === undefined
      ? { token: env.DDQ_TOKEN, tokenFile: env.DDQ_TOKEN_FILE }
      : options;
  const tls = (options.tls ?? flag("DDQ_TLS")) || Boolean(ca || cert);

  const target = parseAddress(address, tls);
  if (key && !cert) throw new TypeError("tlsKey is given without tlsCert; give both");
  if (token && tokenFile) throw new TypeError("token and tokenFile are both given; leave one out");
  const { origin } = new URL(`${tls ? "https" : "http"}://${target.authority}`);
  const safe = tls || isLocal(target);
  if ((token || tokenFile) && !safe && !(options.plainToken ?? flag("DDQ_PLAIN_TOKEN"))) {
    throw new TypeError(
      `the token would go to ${address} unencrypted; set tls, tlsCa or plainToken`,
    );
  }
  return {
    origin,
    target,
    /** For error messages. */
    name: origin.endsWith(`//${address}`) ? origin : address,
    certificates: reloading(() => {
      const files = {
        ca: pem("tlsCa", ca, "CERTIFICATE"),
        cert: pem("tlsCert", cert, "CERTIFICATE"),
        key: pem("tlsKey", key, "PRIVATE KEY"),
      };
      // Throws if the key does not match its certificate, as in the middle of a rotation.
      if (cert) createSecureContext(files);
      return files;
    }),
    token: reloading(() => {
      if (!token && !tokenFile) return undefined;
      const text = (tokenFile ? read("tokenFile", tokenFile, TOKEN_MAX_KIB) : token)?.trim() ?? "";
      if (/^[!-~]+$/.test(text)) return text;
      const source = tokenFile ? `tokenFile ${tokenFile}` : "token";
      throw new TypeError(`${source} has no token; give one line, as ddq token create prints it`);
    }),
  };
}

/** Load now and on each use. While a file is missing or half written, keep the last value. */
function reloading<T>(load: () => T): () => T {
  let last = load();
  return () => {
    try {
      last = load();
      return last;
    } catch {
      return last;
    }
  };
}

function flag(name: string): boolean {
  const value = process.env[name] ?? "";
  if (/^(1|true|yes|on)$/i.test(value)) return true;
  if (/^(0|false|no|off|)$/i.test(value)) return false;
  throw new TypeError(`${name} is "${value}"; give true or false`);
}

/** Read UTF-8 without its byte order marks; concatenated PEM files can have several. */
function read(name: string, path: string, maxKib: number): string {
  try {
    const data = readStart(path, maxKib * 1_024 + 1);
    if (data.length > maxKib * 1_024) {
      throw new Error(`it is larger than ${maxKib} KiB; check that it is the right file`);
    }
    if (!isUtf8(data) || data.includes(0)) {
      throw new Error("it is not UTF-8 text; save it as UTF-8, and a certificate or key as PEM");
    }
    return data.toString().replace(/[\ufeff\r]/g, "");
  } catch (cause) {
    throw new Error(`${name} ${path} cannot be read: ${(cause as Error).message}`, { cause });
  }
}

/** The size of a pipe or a device is unknown, so read until the end or the limit. */
function readStart(path: string, maxBytes: number): Buffer {
  const file = openSync(path, "r");
  try {
    const chunks: Buffer[] = [];
    for (let left = maxBytes, count = 1; left && count; left -= count) {
      const chunk = Buffer.allocUnsafe(Math.min(left, 2_048));
      count = readSync(file, chunk);
      chunks.push(chunk.subarray(0, count));
    }
    return Buffer.concat(chunks);
  } finally {
    closeSync(file);
  }
}

function pem(name: string, path: string | undefined, label: string): string | undefined {
  if (!path) return undefined;
  const text = read(name, path, PEM_MAX_KIB);
  if (new RegExp(`-----END [A-Z0-9 ]*${label}-----`).test(text)) return text;
  throw new TypeError(`${name} ${path} has no ${label.toLowerCase()}; give a file in PEM format`);
}
