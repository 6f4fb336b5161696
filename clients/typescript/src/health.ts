import type { ClientHttp2Session } from "node:http2";
import { Code } from "@connectrpc/connect";

/** gRPC frames of grpc.health.v1: a request for the whole server, and the response SERVING. */
const REQUEST = Buffer.from("0000000000", "hex");
const SERVING = Buffer.from("00000000020801", "hex");

/** Return whether a server responds, and does not deny that it can reach the store. */
export function isServing(http2: ClientHttp2Session): Promise<boolean> {
  return new Promise((resolve) => {
    const stream = http2.request({
      ":method": "POST",
      ":path": "/grpc.health.v1.Health/Check",
      "content-type": "application/grpc",
      te: "trailers",
    });
    // The health service can be turned off, and a proxy may have no route to it.
    const onHeaders = (headers: Record<string, unknown>) => {
      if (Number(headers["grpc-status"]) === Code.Unimplemented || headers[":status"] === 404)
        resolve(true);
    };
    const chunks: Buffer[] = [];
    stream.on("response", onHeaders).on("trailers", onHeaders);
    stream.on("data", (chunk: Buffer) => chunks.push(chunk)).on("error", () => {});
    stream.once("close", () => resolve(SERVING.equals(Buffer.concat(chunks))));
    stream.end(REQUEST);
  });
}
