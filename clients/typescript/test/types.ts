// Code of applications that must keep compiling. tsc checks this file, and nothing runs it.
import {
  Client,
  type Handler,
  type Job,
  type RunningJob,
  type WorkerOptions,
} from "../src/index.js";

declare const plain: Job;
const job: RunningJob = {
  ...plain,
  deadline: undefined,
  isLastAttempt: false,
  json: () => JSON.parse("1"),
};

export class Wrapper extends Client {
  override work(topic: string, handler: Handler<RunningJob>, options?: WorkerOptions) {
    return super.work(topic, handler, options);
  }
}

export const fakes: Pick<Client, "work">[] = [
  { work: async (_topic, handler) => void handler(job) },
  { work: async (_topic: string, handler: Handler<RunningJob>) => void handler(job) },
  { work: async (...given: Parameters<Client["work"]>) => void given[1](job) },
];

export async function use(client: Client, handler: Handler): Promise<void> {
  await client.work("jobs", handler);
  await client.work("jobs", (job) => job.setResult(job.payload));
  // @ts-expect-error: a result is text or bytes
  await client.work("jobs", (job) => job.setResult(7));
  // @ts-expect-error: a handler is a function
  await client.work("jobs", "handler");
  // @ts-expect-error: the timeout is required
  await client.wait("jobs", "a", {});
}
