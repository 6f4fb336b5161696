import { randomUUID } from "node:crypto";
import { durationFromMs } from "@bufbuild/protobuf/wkt";
import type { Transport } from "@connectrpc/connect";
import { type ClientOptions, Connection } from "./connection.js";
import { OptionIgnoredError, OutcomeUnknownError } from "./errors.js";
import type { Handler, RunningJob, WorkerJob } from "./job.js";
import { withToJson } from "./json.js";
import {
  type CallOptions,
  CLIENT_OPTIONS,
  checkFields,
  checkFlag,
  checkText,
  limitsOf,
} from "./options.js";
import { type BatchResult, Producer } from "./producer.js";
import type * as api from "./stubs/ddq/v1/delay_queue_service_pb.js";
import { type Task, TaskView } from "./stubs/ddq/v1/task_pb.js";
import { itemOf, type NewTask, type Schedule, scheduleOf } from "./task.js";
import { ReadTurns } from "./turns.js";
import { type WaitOptions, wait } from "./wait.js";
import { type WorkerOptions, work } from "./worker.js";

export interface CancelOptions extends CallOptions {
  /** Also end a running attempt. Its worker stops the handler at the next lease extension. */
  revokeLease?: boolean;
}

/** With a plain function type, an override of `work` could not take a `Handler<RunningJob>`. */
type WorkerHandler = Handler<WorkerJob> & object;

const SCHEDULE_FIELDS = "delayMs, dueTime";
/**
 * A connection to ddq; share one per process. Calls are retried with the same ids until they time
 * out, and then throw a RejectedError or an OutcomeUnknownError.
 *
 * An unknown or misplaced option throws a TypeError. JSON.stringify writes the bigints of results
 * as strings, and their bytes as base64.
 */
export class Client {
  readonly #connection: Connection;
  readonly #producer: Producer;
  readonly #turns = new ReadTurns();

  constructor(options: ClientOptions = {}) {
    checkFields("options", options, CLIENT_OPTIONS);
    if (options.logger && typeof options.logger.warn !== "function") {
      throw new TypeError("logger has no warn method; give an object such as console");
    }
    this.#connection = new Connection(options);
    this.#producer = new Producer(this.#connection);
  }

  /** For the stubs in "ddq/v1/*", with this client's TLS and token but without retries. */
  get transport(): Transport {
    return this.#connection.transport;
  }

  /**
   * Give up the calls in flight and disconnect. An idle client does not keep a process alive.
   * Workers stop as on SIGTERM, and still report their tasks: await `work()` before you exit.
   */
  close(): void {
    this.#connection.close();
  }

  /**
   * Add one task. By default, the id of a cancelled, purged or dead task is rejected with
   * TASK_ID_CONFLICT; `OnConflict.REPLACE_IF_FINISHED` schedules it again. The call still succeeds
   * if its own earlier attempt may have created that task. The id of a succeeded task with equal
   * content schedules nothing.
   */
  async enqueue(topic: string, task: NewTask, options?: CallOptions): Promise<api.EnqueueResult> {
    const limits = limitsOf(options, [task]);
    const { result, error } = await this.#producer.sendOne(topic, itemOf(task), limits);
    if (error) throw error;
    return result;
  }

  /**
   * Enqueue any number of tasks, and return their results in order. Each task can fail alone, so
   * check each result. If all fail, this throws one of their errors, with all in its `results`.
   */
  async enqueueBatch(
    topic: string,
    tasks: NewTask[],
    options?: CallOptions,
  ): Promise<BatchResult[]> {
    if (!Array.isArray(tasks))
      throw new TypeError("tasks is no array; give [task], or call enqueue");
    const limits = limitsOf(options, tasks);
    const results = await this.#producer.send(topic, tasks.map(itemOf), limits);
    const errors = results.map(({ error }) => error);
    if (!errors.length || errors.some((each) => !each || each instanceof OptionIgnoredError)) {
      return results;
    }
    // A RejectedError would claim that the whole call had no effect.
    const error = errors.find((each) => each instanceof OutcomeUnknownError) ?? errors[0];
    // Not enumerable, because the results refer to this error.
    throw Object.defineProperty(error, "results", { value: results });
  }

  /**
   * Cancel a task, which is then never delivered again.
   *
   * Without `revokeLease`, a running task throws TASK_LEASED, but the cancel is still final: the
   * attempt goes on, and the task becomes SUCCEEDED if its handler succeeds, and otherwise CANCELLED.
   * Its successor is removed, as `metadata.successor_removed` says.
   */
  async cancel(topic: string, id: string, options: CancelOptions = {}): Promise<api.CancelResult> {
    const limits = limitsOf(options);
    checkFlag("revokeLease", options.revokeLease);
    const request = { topic, id, revokeLease: options.revokeLease, requestId: randomUUID() };
    const send = (each: CallOptions) => this.#connection.stub.cancel(request, each);
    const { result } = await this.#connection.call(`Cancel ${topic}/${id}`, send, limits);
    return withToJson(result as api.CancelResult);
  }

  /**
   * Cancel the tasks of a key, each as `cancel` does. `running` counts the tasks whose current
   * attempt goes on and is their last. The timeout is per request.
   */
  async cancelByKey(
    topic: string,
    key: string,
    options: CancelOptions = {},
  ): Promise<{ cancelled: number; running: number }> {
    checkText("key", key);
    const what = `CancelByKey ${topic}/${key}`;
    // No attempt is cut, because the server may work on it for half of the timeout.
    const limits = { ...limitsOf(options), waitMs: Infinity };
    checkFlag("revokeLease", options.revokeLease);
    const request = { topic, key, revokeLease: options.revokeLease, requestId: randomUUID() };
    const send = (each: CallOptions) => this.#connection.stub.cancelByKey(request, each);
    let reply = await this.#connection.call(what, send, limits);
    while (!reply.done) {
      reply = await this.#connection.call(what, send, limits).catch((error) => {
        throw new OutcomeUnknownError(`${what} is done in part`, error);
      });
    }
    return { cancelled: Number(reply.cancelled), running: Number(reply.running) };
  }

  /** Change the due time of a scheduled or ready task. */
  async reschedule(
    topic: string,
    id: string,
    when: Schedule,
    options?: CallOptions,
  ): Promise<api.RescheduleResponse> {
    checkFields("the schedule", when, SCHEDULE_FIELDS);
    const limits = limitsOf(options, [when]);
    const request = { topic, id, schedule: scheduleOf(when), requestId: randomUUID() };
    const send = (each: CallOptions) => this.#connection.stub.reschedule(request, each);
    return withToJson(await this.#connection.call(`Reschedule ${topic}/${id}`, send, limits));
  }

  /** Return a task with its payload or result. An unknown id is rejected with TASK_NOT_FOUND. */
  async get(topic: string, id: string, options?: CallOptions): Promise<Task> {
    return this.#get(topic, id, TaskView.FULL, limitsOf(options));
  }

  /**
   * Wait for a task to succeed, and return the data that its handler gave to `job.setResult`.
   *
   * A task without a result throws a NoResultError, whose subclass says why. An unknown id is
   * rejected at once with TASK_NOT_FOUND. Outages are retried; if the task could never be read, the
   * last RejectedError is thrown. The server reports the task's end at once to up to 64 waiters of a
   * client, and further waiters poll.
   */
  async wait(topic: string, id: string, options: WaitOptions): Promise<Uint8Array> {
    const limits = limitsOf(options) as WaitOptions;
    return wait(
      (view, each, waitMs) => this.#get(topic, id, view, each, waitMs),
      this.#turns,
      limits,
      this.#connection.closed,
    );
  }

  /**
   * Run `handler` for the tasks of a topic until `options.signal` aborts, or without a signal until
   * SIGINT or SIGTERM; a second one ends the grace period. Outages are retried; a rejected token or
   * topic name is thrown.
   *
   * Leases are extended in the event loop, so a handler must not block it for more than half a
   * lease. Tasks whose workers keep crashing or freezing are retried apart from the other tasks of
   * the process, so that the culprit does not use up the attempts of the others.
   */
  work(topic: string, handler: WorkerHandler, options?: WorkerOptions): Promise<void>;
  // These two let a fake of this method pass jobs without setResult; see test/types.ts.
  // biome-ignore lint/suspicious/noExplicitAny: no call matches, and a fake infers this type
  work(topic: never, handler: any, options?: WorkerOptions): Promise<void>;
  work(topic: string, handler: Handler<RunningJob>, options?: WorkerOptions): Promise<void>;
  work(topic: string, handler: Handler<WorkerJob>, options: WorkerOptions = {}): Promise<void> {
    return work(this.#connection, topic, handler, options);
  }

  async #get(
    topic: string,
    id: string,
    view: TaskView,
    options: CallOptions,
    waitMs = 0,
  ): Promise<Task> {
    const request = { topic, id, view, wait: waitMs ? durationFromMs(waitMs) : undefined };
    const send = (each: CallOptions) => this.#connection.stub.getTask(request, each);
    const what = `GetTask ${topic}/${id}`;
    const limits = { ...options, readOnly: true };
    return withToJson((await this.#connection.call(what, send, limits)).task as Task);
  }
}
