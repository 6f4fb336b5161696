"""Programs that run in a child process with either version of ddq: probes.py NAME.

Arguments come as JSON on stdin and the result goes to stdout. They use only the API of the oldest
release, and import nothing from the tests, because the child has that release on its path.
"""

import asyncio
import dataclasses
import enum
import hashlib
import importlib
import inspect
import json
import re
import subprocess
import sys
import time
import uuid
from datetime import timedelta
from pathlib import Path

HOUR = timedelta(hours=1)
WAIT = timedelta(seconds=20)
TOPICS = {"plain": 1, "sharded": 4}
TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def plain(value):
    """A value of the client as JSON, without what changes from one read to the next."""
    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value) if field.name != "receipt"]
        return {name: plain(getattr(value, name)) for name in names}
    if isinstance(value, bytes):
        return hashlib.sha256(value).hexdigest()[:16]
    if isinstance(value, enum.Enum):
        return value.name
    if hasattr(value, "items"):
        return repr(sorted(value.items()))
    return value if isinstance(value, bool | int | float | str | None) else str(value)


def samples(label):
    """Arguments of enqueue, by kind of task."""
    from ddq.client import RetryPolicy

    made = str(uuid.uuid5(uuid.NAMESPACE_OID, label))
    policy = RetryPolicy(7, timedelta(seconds=3), HOUR, 1.5, 0.25)
    return {
        "UUID": {"task_id": made, "payload": bytes(range(256))},
        "upper-case UUID": {"task_id": made.upper(), "payload": b""},
        "headers": {"task_id": f"{label}:é/{{x}}", "payload": b"h", "headers": {"k": "ü"}},
        "own policy": {"task_id": f"{label}-p", "payload": b"p" * 70_000, "retry_policy": policy},
        "traceparent header": {"task_id": f"{label}-t", "headers": {"traceparent": TRACEPARENT}},
    }


def take(client, topic, count):
    leases = []
    while len(leases) < count:
        more = client.retrieve(topic, max_tasks=count - len(leases), lease=HOUR, wait=WAIT)
        assert more, f"{topic}: only {len(leases)} of {count} tasks were delivered"
        leases += more
    return leases


def probe_write(address):
    from ddq.client import RetryPolicy, SyncClient, TopicSettings

    held = []
    with SyncClient(address) as client:

        def add(topic, label, **more):
            return [client.enqueue(topic, **each, **more).id for each in samples(label).values()]

        def leased(topic, label):
            return take(client, topic, len(add(topic, label)))

        for topic, shards in TOPICS.items():
            settings = TopicSettings(RetryPolicy(9), HOUR, 1000, 2 * HOUR, journal=True)
            client.create_topic(topic, shards=shards, settings=settings if shards > 1 else None)
            add(topic, "purged", delay=HOUR)
            client.purge_topic(topic)
            client.cancel_batch(topic, add(topic, "cancelled", delay=HOUR))
            client.ack_batch(leased(topic, "succeeded"))
            client.nack_batch(leased(topic, "dead"), error="fatal ü", dead_letter=True)
            client.nack_batch(leased(topic, "retried"), error="later", delay=HOUR)
            held += [(topic, each.id, each.token.hex()) for each in leased(topic, "leased")]
            add(topic, "scheduled", delay=HOUR)
            ready = len(add(topic, "ready"))
            while client.stats(topic).counts.ready < ready:
                time.sleep(0.05)
        add("paused", "scheduled", delay=HOUR)
        client.pause_topic("paused")
        add("deleted", "scheduled", delay=HOUR)
        client.delete_topic("deleted")
    return held


def probe_dump(address):
    from ddq.client import SyncClient, TaskState

    found = {}
    with SyncClient(address) as client:
        for topic in client.list_topics():
            name = topic.name
            found[f"topic {name}"] = plain(topic)
            found[f"counts {name}"] = plain(client.stats(name).counts)
            for state in TaskState:
                for task in client.list_tasks(name, state, page_size=3):
                    found[f"task {name}/{task.id}"] = plain(client.get_task(name, task.id))
    return found


def probe_retry(address):
    """The kinds of task whose retried enqueue is not recognized."""
    from ddq.client import SyncClient
    from ddq.errors import DdqError

    wrong = {}
    with SyncClient(address) as client:
        for topic in TOPICS:
            for label, delay in (("scheduled", HOUR), ("ready", None), ("succeeded", None)):
                for kind, each in samples(label).items():
                    try:
                        if client.enqueue(topic, **each, delay=delay).created:
                            wrong[kind] = "a second task"
                    except DdqError as error:
                        wrong[kind] = type(error).__name__
    return wrong


def probe_finish(address, held):
    from ddq.client import LeaseRef, SyncClient, TaskState

    wanted = {
        each["task_id"]: (each.get("payload", b""), each.get("headers", {}))
        for label in ("dead", "retried", "scheduled", "ready")
        for each in samples(label).values()
    }
    with SyncClient(address) as client:
        for topic, task_id, token in held:
            lease = LeaseRef(topic, task_id, bytes.fromhex(token))
            client.extend(lease, HOUR)
            client.ack(lease)
        for topic in TOPICS:
            for task in list(client.list_tasks(topic, TaskState.SCHEDULED)):
                client.reschedule(topic, task.id)
            client.redrive(topic)
            leases = take(client, topic, len(wanted))
            got = {each.id: (each.payload, dict(each.task.headers)) for each in leases}
            assert got == wanted, f"{topic}: other tasks were delivered than were enqueued"
            client.ack_batch(leases)
            counts = client.stats(topic).counts
            assert counts.enqueued == counts.succeeded + counts.cancelled + counts.purged, counts


def probe_await_upgrade(socket):
    """Waits until every shard has the store's format and no upgrade is running."""
    import redis

    from ddq.store.records import FORMAT

    store = redis.Redis(unix_socket_path=socket)
    tags = [f"{topic}:{n}" if n else topic for topic, count in TOPICS.items() for n in range(count)]
    for tag in tags:
        while store.hmget(f"ddq:control:{{{tag}}}", "format", "moving") != [b"%d" % FORMAT, None]:
            time.sleep(0.1)


async def probe_program(address, topic):
    from ddq import errors
    from ddq.client import Client, NewTask, OnConflict, TaskState, TopicSettings
    from ddq.worker import DeadLetter, Retry, Verdict, Worker

    async def rejected(kind, call):
        try:
            await call
        except kind:
            return
        raise AssertionError(f"{kind.__name__} was not raised")

    started = []

    def handle(job):
        started.append(job.id)
        if job.id == "dead":
            raise DeadLetter("no")
        if job.id == "retry" and job.attempt == 1:
            raise Retry("again", delay=timedelta(milliseconds=10))

    async def handle_async(job):
        assert job.payload == b"dead"

    async with Client(address) as client:
        assert await client.check_health()
        await client.enqueue(topic, b"1", task_id="a", delay=HOUR)
        await rejected(errors.TaskIdConflict, client.enqueue(topic, b"2", task_id="a"))
        await rejected(errors.TaskNotFound, client.cancel(topic, "missing"))
        await rejected(errors.InvalidArgument, client.enqueue("no topic"))
        await client.enqueue(topic, b"2", task_id="a", on_conflict=OnConflict.REPLACE_IF_SCHEDULED)
        (first,) = await client.retrieve(topic, wait=WAIT)
        await client.extend(first, HOUR)
        await rejected(errors.TaskLeased, client.cancel(topic, "a"))
        await client.release(first)
        (second,) = await client.retrieve(topic, wait=WAIT)
        await rejected(errors.LeaseLost, client.ack(first))
        assert (second.payload, second.task.attempt) == (b"2", 1)
        assert (await client.nack(second, dead_letter=True)).state is TaskState.DEAD
        await client.delete_dead(topic, "a")

        await client.enqueue_batch(topic, [NewTask(n.encode(), n) for n in ("dead", "retry")])
        await asyncio.gather(*(client.enqueue(topic, b"x") for _ in range(100)))
        worker = Worker(client, topic, handle, max_jobs=103)
        await worker.run()
        seen = {verdict: count for verdict, count in worker.stats.verdicts.items() if count}
        # On a busy machine, a prefetched task may be released before its handler starts.
        seen.pop(Verdict.RELEASED, None)
        assert seen == {Verdict.ACKED: 101, Verdict.NACKED: 1, Verdict.DEAD: 1}, seen
        assert len(started) == 103, started
        assert [task.id async for task in client.list_dead(topic)] == ["dead"]
        await client.redrive(topic, ["dead"])
        await Worker(client, topic, handle_async, max_jobs=1).run()
        assert (await client.stats(topic)).counts.succeeded == 102

        updated = await client.update_topic(topic, TopicSettings(max_tasks=5))
        assert updated.settings.max_tasks == 5
        assert (await client.pause_topic(topic)).paused
        assert not (await client.resume_topic(topic)).paused
        await client.enqueue(topic, delay=HOUR)
        assert await client.purge_topic(topic) == 1
        await client.delete_topic(topic)
        await rejected(errors.TopicNotFound, client.get_topic(topic))


def choices(parameter):
    annotation = parameter.type_descriptor.annotation
    kinds = [annotation, *getattr(annotation, "__args__", ())]
    return [str(each.value) for kind in kinds if isinstance(kind, enum.EnumType) for each in kind]


def cli_surface(command, path):
    found = {path: {}}
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    for each in command.params:
        variables = [each.envvar] if isinstance(each.envvar, str) else each.envvar or []
        names = [*each.opts, *each.secondary_opts]
        for name in [f"argument {arguments.index(each) + 1}"] if each in arguments else names:
            found[f"{path} {name}"] = {
                "command": path,
                "variables": dict.fromkeys(variables, True),
                "choices": dict.fromkeys(choices(each), True),
                "required": each.required,
                "default": plain(each.default),
            }
    for name, below in getattr(command, "commands", {}).items():
        found |= cli_surface(below, f"{path} {name}")
    return found


def proto_surface(folder):
    found = {}
    for path in folder.glob("*_pb2.py"):
        file = importlib.import_module(f"ddq.v1.{path.stem}").DESCRIPTOR
        for message in file.message_types_by_name.values():
            for each in message.fields:
                kind = getattr(each.message_type or each.enum_type, "full_name", each.type)
                found[each.full_name] = f"{each.number} {kind} repeated={each.is_repeated}"
        for kind in file.enum_types_by_name.values():
            found |= {f"{kind.full_name}.{each.name}": each.number for each in kind.values}
        for service in file.services_by_name.values():
            for each in service.methods:
                found[each.full_name] = (
                    f"{each.input_type.full_name} stream={each.client_streaming} "
                    f"{each.output_type.full_name} stream={each.server_streaming}"
                )
    return found


def probe_surface():
    from typer.main import get_command

    import ddq
    from ddq.cli.app import app
    from ddq.cli.exits import ExitCode

    package = Path(ddq.__file__).parent
    rules = subprocess.run(["make", "-pqRr", "help"], capture_output=True, text=True, check=False)
    return {
        "cli": cli_surface(get_command(app), "ddq"),
        "exit status": {code.name: int(code) for code in ExitCode},
        "proto": proto_surface(package / "v1"),
        "Make targets": re.search(r"^\.PHONY:(.*)", rules.stdout, re.MULTILINE)[1].split()
        + [f"{stem}*" for stem in re.findall(r"^([\w-]+)%:", rules.stdout, re.MULTILINE)],
    }


def probe_chaos_surface():
    from typer.main import get_command

    import chaos.__main__

    assert Path(chaos.__file__).resolve().parents[1] == Path.cwd(), f"imported {chaos.__file__}"
    return cli_surface(get_command(inspect.getmodule(chaos.__main__.main).app), "chaos")


def run_probe(name):
    import ddq

    # The .venv has the checkout installed; it must not stand in for the old version.
    assert Path(ddq.__file__).resolve().parents[1] == Path.cwd(), f"imported {ddq.__file__}"
    result = globals()[f"probe_{name}"](*json.load(sys.stdin))
    print(json.dumps(asyncio.run(result) if inspect.iscoroutine(result) else result))


if __name__ == "__main__":
    run_probe(sys.argv[1])
