import { isIP } from "node:net";
import { homedir } from "node:os";
import { unescape as percentDecoded } from "node:querystring";

export interface Endpoint {
  /** A name, or an IP address without brackets. */
  host: string;
  port: number;
}

/** The meaning of an address in gRPC's name syntax. */
export interface Target {
  /** Names the server in requests and for TLS. As in Python, that is the first server of a list. */
  authority: string;
  /** The servers in the order in which they are tried. A string is the path of a Unix socket. */
  servers: (Endpoint | string)[];
  /** The DNS server that replaces the system's resolver. */
  nameServer?: string;
}

const FORMS =
  "host:port, such as 127.0.0.1:50051, or ipv4:IP:PORT,IP:PORT, ipv6:[IP]:PORT,[IP]:PORT or unix:PATH";
/** A scheme that only a port follows is the name of a host. */
const URI = /^(dns|ipv4|ipv6|unix|unix-abstract):(?!\d+$)(?:\/\/([^/]*))?(.*)$/;
const DEFAULT_PORT = 443;
const DNS_PORT = 53;
const SOCKET_PATH_MAX_BYTES = 107;

export function parseAddress(address: string, tls: boolean): Target {
  const target = targetOf(String(address).trim(), tls);
  if (!target) throw new TypeError(`address is "${address}"; give ${FORMS}`);
  const [first] = target.servers;
  if (typeof first === "string" && Buffer.byteLength(first) > SOCKET_PATH_MAX_BYTES) {
    throw new TypeError(
      `address is "${address}"; give a path of at most ${SOCKET_PATH_MAX_BYTES} bytes`,
    );
  }
  return target;
}

/** Return whether all servers are on this machine. */
export function isLocal({ servers }: Target): boolean {
  const loopback = /^(localhost|127(\.\d+){3}|::1)$/;
  return servers.every((server) => typeof server === "string" || loopback.test(server.host));
}

function targetOf(address: string, tls: boolean): Target | undefined {
  const [, scheme, authority, encoded] = URI.exec(address) ?? [];
  // Without TLS, a missing port is a mistake rather than a request for port 443.
  if (!scheme) return listOf([endpointOf(address, tls ? DEFAULT_PORT : undefined)]);
  const path = percentDecoded(encoded);
  const rest = path.replace(/^\//, "");
  if (scheme === "dns") {
    const target = listOf([endpointOf(rest, DEFAULT_PORT)]);
    if (!target || !authority || isLocal(target)) return target;
    const server = endpointOf(authority, DNS_PORT);
    if (!server?.port || !isIP(server.host)) return undefined;
    return { ...target, nameServer: authorityOf(server) };
  }
  if (scheme === "unix" && authority === "~") return socketAt(homedir() + path);
  if (authority || !path) return undefined;
  if (scheme === "unix") return socketAt(path.replace(/^~(?=\/)/, homedir));
  if (scheme === "unix-abstract") return socketAt(`\0${path}`);
  const entries = rest.split(",").map((entry) => entry.trim());
  const servers = entries.filter(Boolean).map((entry) => endpointOf(entry));
  const isValid = servers.every((server) => server?.port && `ipv${isIP(server.host)}` === scheme);
  return isValid ? listOf(servers) : undefined;
}

function socketAt(path: string): Target {
  return { authority: "localhost", servers: [path] };
}

function listOf(endpoints: (Endpoint | undefined)[]): Target | undefined {
  const servers = endpoints.filter((each) => each !== undefined);
  return servers.length ? { authority: authorityOf(servers[0]), servers } : undefined;
}

function endpointOf(text: string, defaultPort?: number): Endpoint | undefined {
  // A URL cannot hold the zone of an IPv6 address.
  const zone = /%[^\]]+(?=])/.exec(text)?.[0] ?? "";
  const parts = /^(\[[^\]]+]|[^/@:,;"'?#]+)(?::(\d+))?$/.exec(text.replace(zone, ""));
  const port = Number(parts?.[2] ?? defaultPort);
  const url = `http://${parts?.[1]}:${port}`;
  if (!parts || /^\d+$/.test(text) || !URL.canParse(url)) return undefined;
  return { host: new URL(url).hostname.replace(/^\[|]$/g, "") + zone, port };
}

function authorityOf({ host, port }: Endpoint): string {
  return host.includes(":") ? `[${host.split("%")[0]}]:${port}` : `${host}:${port}`;
}
