import { isUint8Array } from "node:util/types";
import { DropCause, ResultStatus } from "./stubs/ddq/v1/task_pb.js";

const RESULT_MAX_BYTES = 64 * 1024;

/** The data for an ack, or the reason why the worker drops it. */
export interface Result {
  data?: Uint8Array;
  problem?: string;
  dropCause?: DropCause;
}

/** Copy the argument of `job.setResult`. An exception here would repeat finished work. */
export function resultOf(data: unknown): Result {
  if (typeof data !== "string" && !isUint8Array(data)) {
    const problem = "the result is no string or Uint8Array; encode it with jsonPayload()";
    return { problem, dropCause: DropCause.NOT_ENCODED };
  }
  if (Buffer.byteLength(data) > RESULT_MAX_BYTES) {
    const problem = "the result exceeds 64 KiB; store the data elsewhere, and set a reference";
    return { problem, dropCause: DropCause.TOO_LARGE };
  }
  return { data: Buffer.from(data) };
}

/** Return why an accepted ack did not store its result, if that deserves a warning. */
export function lossOf({ problem }: Result, status: ResultStatus | undefined): string | undefined {
  if (problem) return problem;
  if (status === ResultStatus.DROPPED) {
    return "the budget for results is used up; raise the servers' --result-budget-bytes";
  }
  return undefined;
}
