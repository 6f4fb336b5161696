"""An older shard is migrated without an operator, and clients then find what it held."""

from __future__ import annotations

import asyncio
import logging
import random
from contextlib import AsyncExitStack
from typing import Any

import pytest

from chaos.eventually import eventually
from ddq.cli import main
from ddq.config import Settings, StartupError
from ddq.errors import DdqError, StoreUnreachable, WriteOutcomeUnknown
from ddq.ops.diagnosis.late_causes import explain
from ddq.server import ServerOptions, run_server
from ddq.store.pipeline.runner import ScriptRunner
from ddq.store.schema.keys import ROOTS, TOPICS_CONFIRMED
from ddq.store.schema.records import FORMAT
from ddq.store.schema.types import Cursor, Settlement
from ddq.task import OnConflict, Task, TaskState
from tests.profiles import seeds
from tests.store.test_key_limit import add_due, drain
from tests.support.conservation import assert_all_conserved
from tests.support.formats import INDEXES, make_format_1
from tests.support.program import line_of, program
from tests.support.queue import Queue, call, error_of, errors, new_task
from tests.support.server import serving
from tests.support.store import ControlledStore, ManualClock, StoreServer

MIB = 1024 * 1024
DEADLINE_S = 60


def uuid_of(number: int) -> str:
    """A UUID whose place among others is that of its number."""
    return f"{number:08x}-0000-7000-8000-{number:012x}"


def is_current(queue):
    found = queue.server.sync.hmget(queue.key("control"), "format", "moving")
    return found == [b"%d" % FORMAT, None]


def stored_tasks(queue):
    """Return every index entry and record of the shard's tasks, and the names of its requests."""
    client = queue.server.sync
    sets = (*INDEXES, "request_expiry")
    return (
        {root: client.zrange(queue.key(root), 0, -1, withscores=True) for root in sets}
        | {root: client.hgetall(queue.key(root)) for root in ("payloads", "states")}
        | {"requests": set(client.hkeys(queue.key("requests")))}
    )


async def add_many(queue, count):
    """Add tasks with and without UUIDs, many of them due in the same millisecond."""
    ids = [uuid_of(n) if n % 3 else f"task {n}" for n in range(1_000, 1_000 + count)]
    await queue.enqueue(*(new_task(each, delay_ms=10**12 + len(each)) for each in ids))
    return ids


@pytest.fixture
async def large(queue):
    """A shard of format 1 that needs several steps."""
    await add_many(queue, 1_000)
    make_format_1(queue.server.sync, queue.shard)
    return queue


@pytest.fixture
def hold_steps(monkeypatch):
    """Return a function that has a coroutine function run before each step but a shard's first."""

    def install(before_step):
        route, begun = ScriptRunner.route, set()

        async def held(runner, script, keys, *arguments, **options):
            if script.name == "migrate" and keys[0] in begun:
                await before_step()
            elif script.name == "migrate":
                begun.add(keys[0])
            return await route(runner, script, keys, *arguments, **options)

        monkeypatch.setattr(ScriptRunner, "route", held)

    return install


# What starts a migration -------------------------------------------------------------------


@pytest.mark.parametrize("old_format", range(1, FORMAT))
async def test_the_first_request_migrates_a_small_shard_and_may_use_every_option(
    queue, old_format, caplog
):
    caplog.set_level(logging.INFO)
    await queue.add(uuid_of(0))
    if old_format == 1:
        make_format_1(queue.server.sync, queue.shard)
    queue.server.sync.hset(queue.key("control"), "format", old_format)
    await add_due(queue, "ab")
    assert is_current(queue)
    assert await drain(queue) == [[uuid_of(0), "a"], ["b"]]
    assert f"migrated shard {{jobs}} from format {old_format} to {FORMAT}" in caplog.text


async def test_a_large_shard_rejects_requests_while_the_others_serve(large, hold_steps, caplog):
    caplog.set_level(logging.INFO)
    resume = asyncio.Event()
    hold_steps(resume.wait)
    for request in (large.add("new"), large.cancel(uuid_of(1_000)), large.survey()):
        error = await error_of(request)
        assert (error.reason, error.definite, error.repeatable) == ("STORE_UNREACHABLE", True, True)
        assert "shard {jobs} is being migrated" in error.message
        # `ddq stats` and the console show this message, and send nobody to restart a node.
        assert explain(error) is None
    assert "migrating shard {jobs} from format 1: 744 entries are left" in caplog.text
    await Queue(large.controlled_store, "other").add_leased()
    resume.set()
    await large.store.migrator.join()
    assert (await large.add("new")).created
    assert not (await large.cancel(uuid_of(1_000))).already


async def test_the_start_of_a_server_migrates_without_a_request_or_a_scheduler(large):
    large.server.sync.hdel(TOPICS_CONFIRMED, "format")
    async with serving(large.server, scheduler=False):
        assert large.server.sync.hget(TOPICS_CONFIRMED, "format") == b"%d" % FORMAT
        await eventually(lambda: is_current(large), DEADLINE_S)
    assert_all_conserved(large.server.sync)


@pytest.mark.parametrize("command", [("accept-rollback", "--yes"), ("reset-clock",)])
async def test_an_operators_command_waits_for_the_migration(large, command):
    assert await asyncio.to_thread(main, ["store", *command, "--store", large.server.url]) == 0
    assert is_current(large)


async def test_a_backup_changes_no_format(large, tmp_path):
    large.server.sync.hdel(TOPICS_CONFIRMED, "format")
    before = stored_tasks(large)
    command = ["store", "backup", str(tmp_path / "backup"), "--store", large.server.url]
    assert await asyncio.to_thread(main, command) == 0
    assert stored_tasks(large) == before
    assert not large.server.sync.hexists(TOPICS_CONFIRMED, "format")


async def test_a_store_of_a_newer_format_is_rejected_untouched(queue, capfd):
    await queue.add("a")
    client = queue.server.sync
    client.hset(TOPICS_CONFIRMED, "format", FORMAT + 1)
    client.hset(queue.key("control"), mapping={"format": FORMAT + 1, "sequence": "new:1"})
    client.set(queue.key("ready"), "of another type")

    def everything():
        return {key: client.dump(key) for key in client.keys("*")}

    before, message = everything(), f"has format {FORMAT + 1}, which this ddq does not know; use a"
    with pytest.raises(StartupError, match=message):
        await run_server(
            ServerOptions("127.0.0.1:0", queue.server.url), stop=asyncio.Event(), on_ready=print
        )
    for request in (queue.add("b"), Queue(queue.controlled_store, "new").add("b")):
        assert message in (await error_of(request)).message
    assert await asyncio.to_thread(main, ["store", "check", "--store", queue.server.url]) == 1
    assert f"the store has format {FORMAT + 1}" in capfd.readouterr().out
    assert everything() == before
    client.flushdb()


# Interruptions -----------------------------------------------------------------------------

TASKS = {
    name: [uuid_of(number), f"{number:08x}-0000-7000-8000-00000000000A"]
    for number, name in enumerate(
        ["soon", "later", "ready", "leased", "expired", "dead", "done", "cancelled", "purged",
         "retried", "again", "moved", "replaced", "snoozed", "redriven"]
    )
}  # fmt: skip
"""For each situation a task with a UUID, and one whose id only looks like one."""
IDS = [task_id for pair in TASKS.values() for task_id in pair]


async def settle_all(queue: Queue) -> dict[str, bytes]:  # noqa: PLR0912 - one case each
    """Brings tasks into every state; the tokens that are still of use."""
    tokens: dict[str, bytes] = {}
    for at, task_id in enumerate(IDS):
        delay_ms = 1_000_000 + at if task_id in TASKS["later"] else at
        await queue.add(task_id, task_id.encode(), delay_ms=delay_ms, headers={"of": task_id})
        queue.clock.advance(1)
    queue.clock.advance(1_000)
    await queue.promote()
    taken = {name for name in TASKS if name not in {"soon", "later", "ready"}}
    for lease in await queue.retrieve(100, request_id="lease", lease_ms=10_000):
        tokens[lease.task.id] = lease.token
        (name,) = (name for name, ids in TASKS.items() if lease.task.id in ids)
        if name not in taken:
            await queue.release(lease)
        elif name == "expired":
            await queue.extend(lease, 11_000)
        elif name == "dead":
            await queue.nack(lease, dead=True, error="broken")
        elif name == "done":
            await queue.ack(lease)
        elif name in {"cancelled", "replaced"}:
            await queue.cancel(lease.task.id, revoke=True, request_id="cancel")
        elif name == "purged":
            await queue.nack(lease, dead=True)
            await queue.delete_dead(lease.task.id)
        elif name == "retried":
            await queue.nack(lease, delay_ms=20_000, error="later")
        elif name == "again":
            await queue.run_again(lease, 20_000)
        elif name == "moved":
            await queue.release(lease)
            await queue.reschedule(lease.task.id, 20_000, request_id="move")
        elif name == "snoozed":
            await queue.snooze(lease, 20_000)
        elif name == "redriven":
            await queue.nack(lease, dead=True)
            await queue.redrive(lease.task.id, request_id="redrive")
    for task_id in TASKS["soon"]:
        await queue.reschedule(task_id, 5, request_id="soon")
    for task_id in TASKS["replaced"]:
        await queue.add(
            task_id, b"new", delay_ms=30_000, on_conflict=OnConflict.REPLACE_IF_FINISHED,
            request_id="replace",
        )  # fmt: skip
    return tokens


async def use_all(queue: Queue, tokens: dict[str, bytes]) -> list[Any]:
    """What clients get: listings, repeats of all requests, the rest of every life."""
    replies: list[Any] = []
    jobs, name = queue.store.jobs, queue.name

    async def tell(awaitable: Any) -> None:
        try:
            replies.append(await awaitable)
        except DdqError as error:
            replies.append(repr(error))

    held = await queue.retrieve(100, request_id="lease")
    replies += [(lease.task, lease.expiry_ms) for lease in held]
    assert replies
    for state in TaskState:
        cursor: Cursor | None = Cursor()
        listed: list[Task] = []
        while cursor is not None:
            tasks, cursor = await jobs.list_tasks(
                name, state, full=True, limit=2, cursor=cursor, call=call()
            )
            listed += tasks
        replies += listed
    for task_id in [*IDS, uuid_of(999)]:
        await tell(queue.get(task_id))
        await tell(queue.cancel(task_id, request_id="cancel"))
    for task_id in TASKS["moved"]:
        await tell(queue.reschedule(task_id, 20_000, request_id="move"))
    for task_id in TASKS["replaced"]:
        await tell(queue.add(task_id, b"new", delay_ms=30_000, request_id="replace",
                             on_conflict=OnConflict.REPLACE_IF_FINISHED))  # fmt: skip
    for ids in TASKS.values():
        await tell(queue.redrive(*ids, request_id="redrive"))
        items = [Settlement(task_id, tokens[task_id]) for task_id in ids if task_id in tokens]
        for settle in (jobs.ack, jobs.release):
            replies.append(errors(await settle(name, items, call())))
        replies.append(
            await jobs.enqueue(name, [new_task(each, each.encode()) for each in ids], call())
        )
    queue.clock.advance(12_000)
    replies.append(await queue.reap())
    await tell(queue.redrive_all("all"))
    queue.clock.advance(3_000_000)
    replies.append(await queue.promote())
    leases = sorted(await queue.retrieve(100), key=lambda lease: lease.task.id)
    replies += [
        (task.id, task.payload, task.headers, task.retry_policy, task.attempt, task.run)
        for task in (lease.task for lease in leases)
    ]
    for lease in leases:
        await queue.ack(lease)
    queue.clock.advance(3_600_001)
    replies.append(await queue.collect())
    replies.append((await queue.survey()).counts)
    assert_all_conserved(queue.server.sync)
    return [_without_receipts(each) for each in replies]


def _without_receipts(value: Any) -> Any:
    if isinstance(value, list):
        return [_without_receipts(each) for each in value]
    return (value.value, repr(value.error)) if hasattr(value, "receipt") else value


class Copies:
    """A store that can be set back."""

    def __init__(self, server: StoreServer) -> None:
        self.server = server
        self.keys = {key: server.read("DUMP", key) for key in server.read("KEYS", "*")}

    def put_back(self) -> None:
        """As it was at the start."""
        self.server.sync.flushall()
        for key, value in self.keys.items():
            self.server.read("RESTORE", key, 0, value)


async def test_clients_cannot_tell_that_a_shard_was_migrated(store_server, open_store_here):
    first = Queue(open_store_here())
    await first.create(tombstone_retention_ms=3_600_000)
    tokens = await settle_all(first)
    now_ms, copies = first.clock.store_ms, Copies(store_server)

    async def replies(*, is_old):
        copies.put_back()
        clock = ManualClock(store_server.sync, now_ms)
        queue = Queue(ControlledStore(store_server, Settings(), clock=clock))
        if is_old:
            make_format_1(store_server.sync, queue.shard)
        try:
            # In both cases the step takes one sequence number.
            assert await queue.migrate(1_000) == 0
            return await use_all(queue, tokens)
        finally:
            await queue.controlled_store.close()

    assert await replies(is_old=True) == await replies(is_old=False)
    store_server.sync.flushall()


async def test_another_process_continues_after_any_step(queue, open_store_here):
    await settle_all(queue)
    expected = stored_tasks(queue)
    make_format_1(queue.server.sync, queue.shard)
    assert stored_tasks(queue) != expected
    other = Queue(open_store_here(clock=queue.clock, seed=8))
    left_counts = []
    while left_count := await queue.migrate(1):
        left_counts.append(left_count)
        interrupted = Copies(queue.server)
        await other.store.scheduler_api.survey(await queue.topic(), queue.shard, call())
        assert stored_tasks(queue) == expected
        # As in a failover that undoes the other process's steps.
        interrupted.put_back()
        other.forget_confirmed()
        queue.forget_confirmed()
    assert left_counts == list(range(len(left_counts), 0, -1))
    assert len(left_counts) > len(IDS)


MIGRATING_PROCESS = """
import asyncio, sys
from ddq.config import Settings
from ddq.store.runtime.all_shards import migrate_all
from ddq.store.runtime.open import open_store
from ddq.store.topology import open_topology, parse_store_url

async def run():
    store = open_store(open_topology(parse_store_url(sys.argv[1])), Settings(promote_batch_count=1))
    print("started")
    await migrate_all(store)
    await store.close()

asyncio.run(run())
"""


@pytest.mark.parametrize("seed", seeds(2))
async def test_two_processes_are_killed_at_random_points(queue, open_store_here, seed):
    rng, client = random.Random(seed), queue.server.sync
    await settle_all(queue)
    ids = [*IDS, *await add_many(queue, 3_000)]
    tasks, expected = [await queue.get(each) for each in ids], stored_tasks(queue)
    make_format_1(client, queue.shard)

    def sequence():
        return int(client.hget(queue.key("control"), "sequence"))

    positions = set()
    while not is_current(queue):
        async with AsyncExitStack() as killed_at_exit:
            for _ in range(2):
                process = await killed_at_exit.enter_async_context(
                    program(MIGRATING_PROCESS, queue.server.url)
                )
            last_step = sequence() + rng.randrange(1, 1_000)
            while sequence() < last_step and not is_current(queue):
                assert process.returncode in {None, 0}, await line_of(process)
                await asyncio.sleep(0.001)
        positions.add(client.hget(queue.key("control"), "moving"))
    assert len(positions - {None}) > 1
    assert stored_tasks(queue) == expected
    assert [await queue.get(each) for each in ids] == tasks


async def test_the_next_request_continues_after_an_outage(large, hold_steps, caplog):
    failures = [WriteOutcomeUnknown("the connection was reset")] * 2

    async def fail_twice():
        if failures:
            raise failures.pop()

    hold_steps(fail_twice)
    for _ in range(3):
        # The request itself had no effect, whatever became of the step.
        assert isinstance(await error_of(large.add("new")), StoreUnreachable)
        await large.store.migrator.join()
    assert "the migration of shard {jobs} has stopped" in caplog.text
    assert (await large.add("new")).created


async def test_a_page_token_from_format_1_continues_behind_its_task(queue):
    ids = [uuid_of(number) for number in range(3)]
    await queue.enqueue(*map(new_task, ids))
    make_format_1(queue.server.sync, queue.shard)
    cursor = Cursor(score=str(queue.clock.store_ms), id=ids[0].encode())
    tasks, _ = await queue.store.jobs.list_tasks(
        queue.name, TaskState.SCHEDULED, full=False, limit=10, cursor=cursor, call=call()
    )
    assert [task.id for task in tasks] == ids[1:]


# Limits ------------------------------------------------------------------------------------


async def test_ten_times_the_tasks_take_ten_times_the_commands(controlled_store):
    """Renamed tasks go to the front of their millisecond, where the scan must not start again."""
    commands = []
    for count in (500, 5_000):
        queue = Queue(controlled_store, f"of-{count}")
        await add_many(queue, count)
        make_format_1(queue.server.sync, queue.shard)
        queue.server.reset_stats()
        while await queue.migrate(100):
            pass
        commands.append(sum(queue.server.commandstats().values()))
    assert commands[1] < 11 * commands[0]


async def test_a_step_reads_a_limited_number_of_bytes(queue):
    for number in range(9):
        await queue.add(uuid_of(number), b"x" * MIB)
    expected = stored_tasks(queue)
    make_format_1(queue.server.sync, queue.shard)
    assert [await queue.migrate(100) for _ in range(3)] == [5, 1, 0]
    assert stored_tasks(queue) == expected


# What was put there by hand ----------------------------------------------------------------


async def test_entries_that_are_no_tasks_do_not_stop_it(damaged_queue):
    queue = damaged_queue
    await queue.add(uuid_of(1), b"good")
    make_format_1(queue.server.sync, queue.shard)
    read, due_ms = queue.server.read, queue.clock.store_ms
    for number, root in enumerate(INDEXES):
        for member in (uuid_of(10 + number), f"orphaned {number}", b"\xff\x00"):
            read("ZADD", queue.key(root), due_ms, member)
    read("HSET", queue.key("payloads"), uuid_of(2), b"\xff")
    read("ZADD", queue.key("tasks"), due_ms, uuid_of(2))
    for field in ("odd", "odd:", "cancel:x:y", f"cancel:999:r:{uuid_of(3)}"):
        read("HSET", queue.key("requests"), field, b"?")
        read("ZADD", queue.key("request_expiry"), due_ms + 10**9, field)
    await queue.promote()
    assert [lease.task.payload for lease in await queue.retrieve()] == [b"good"]
    assert read("HLEN", queue.key("requests")) >= 4


@pytest.mark.parametrize("position", [b"", b"\x07\x00", b"\x01\x09123", b"\x01\x03abcid"])
async def test_a_damaged_position_is_reported_and_skips_no_task(large, position):
    large.server.sync.hset(large.key("control"), "moving", position)
    assert "field moving is not a position" in (await error_of(large.add("new"))).message
    large.server.sync.hdel(large.key("control"), "moving")


def test_the_shard_has_no_key_that_the_migration_does_not_know() -> None:
    """A further key that holds ids has to be walked too, or is written by its own names."""
    assert set(ROOTS) == {
        "control", "tasks", "ready", "leases", "payloads", "states", "dead", "finished",
        "requests", "request_expiry", "journal",
        # These hold only tasks with options, which never had a name of format 1.
        "deadlines", "by_key",
    }  # fmt: skip
