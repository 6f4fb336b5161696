"""Group commit: who travels together, and what each failure means."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

import pytest
import redis.exceptions

from ddq.errors import (
    DdqError,
    Overloaded,
    StoreMalformed,
    StoreUnreachable,
    WriteOutcomeUnknown,
)
from ddq.store.barrier import DataNodes
from ddq.store.connection import Command, NotSentError, Reply, ReplyLostError
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.pipeline.group_commit import PIPELINE_MAX_COUNT, ConnectionRetiredError, GroupCommit
from ddq.store.pipeline.sending import Committed, Sender
from ddq.store.schema.errors import NotHereError
from ddq.store.schema.scripts import default_scripts
from ddq.store.topology import Node
from ddq.telemetry import logs

SCRIPT = default_scripts()["survey"]
Answer = Callable[[Sequence[Command]], list[Reply]]


def echo(commands: Sequence[Command]) -> list[Reply]:
    """Each script answers with its last argument, WAIT with 1, ROLE as a master of one replica."""
    answers: dict[object, Reply] = {"WAIT": 1, "WAITAOF": [1, 1], "ROLE": role("one")}
    return [answers.get(command[0], command[-1]) for command in commands]


def role(*replicas: str) -> Reply:
    return [b"master", 7, [[name.encode(), b"1", b"7"] for name in replicas]]


def guarded(connection, nodes_count, **options):
    sender = EveryNodeSender(connection, 5, DataNodes(nodes_count), Node("master", 1))
    return GroupCommit(sender, 100, **options)


def barrier(acked, master):
    """Return a store that gives these replies to WAIT and ROLE."""
    answers = {"WAIT": acked, "ROLE": master}
    return lambda commands: [answers.get(command[0], command[-1]) for command in commands]


class FakeConnection:
    """Answers when it is let, and notes what it was sent."""

    def __init__(self, answer: Answer = echo) -> None:
        self.sent: list[list[Command]] = []
        self.answer = answer
        self.free = asyncio.Event()
        self.free.set()
        self.closed = False

    async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
        """See Connection.send."""
        self.sent.append(list(commands))
        await self.free.wait()
        return self.answer(commands)

    async def close(self) -> None:
        """See Connection.close."""
        self.closed = True


def run(commit: GroupCommit, value: str, timeout_s: float = 30) -> asyncio.Task[Committed]:
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    return asyncio.create_task(commit.commit(SCRIPT, ["key"], [value], deadline_s))


async def turns() -> None:
    """Lets all tasks run that can."""
    for _ in range(10):
        await asyncio.sleep(0)


async def failure(commit: GroupCommit, timeout_s: float = 30) -> DdqError:
    with pytest.raises(DdqError) as caught:
        await run(commit, "a", timeout_s)
    await commit.close()
    return caught.value


async def test_log_lines_about_all_requests_name_none_of_them() -> None:
    named: list[object] = []

    def answer(commands: Sequence[Command]) -> list[Reply]:
        named.append(logs.request.get())
        return echo(commands)

    commit = GroupCommit(Sender(FakeConnection(answer), 5), 100)
    logs.request.set(logs.Request("Ack"))
    assert (await run(commit, "a")).reply == "a"
    assert named == [None]
    await commit.close()


async def test_waiting_requests_are_sent_together() -> None:
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 100)
    first = run(commit, "a")
    await turns()
    later = [run(commit, value) for value in ("b", "c", "d")]
    await turns()
    connection.free.set()
    assert (await first).reply == "a"
    assert [(await task).reply for task in later] == ["b", "c", "d"]
    assert [len(commands) for commands in connection.sent] == [1, 3]
    await commit.close()
    assert connection.closed


async def test_a_pipeline_is_bounded() -> None:
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 10_000)
    first = run(commit, "first")
    await turns()
    many = [run(commit, str(n)) for n in range(PIPELINE_MAX_COUNT + 1)]
    await turns()
    connection.free.set()
    assert [(await task).reply for task in many] == [str(n) for n in range(len(many))]
    await first
    assert [len(commands) for commands in connection.sent] == [1, PIPELINE_MAX_COUNT, 1]
    await commit.close()


async def test_one_send_takes_so_many_bytes_and_one_larger_request_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("ddq.store.pipeline.group_commit.PIPELINE_MAX_BYTES", 100)
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 10_000)
    sizes = (1, 60, 40, 1, 300, 99)
    asked = []
    for size in sizes:
        asked.append(run(commit, "x" * size))
        await turns()
    connection.free.set()
    assert [len(str((await task).reply)) for task in asked] == list(sizes)
    sent = [[len(str(command[-1])) for command in commands] for commands in connection.sent]
    assert sent == [[1], [60, 40], [1], [300], [99]]
    await commit.close()


async def test_a_short_deadline_takes_no_time_from_the_others() -> None:
    """A send that ended with a caller's deadline would cost its neighbours their answers."""

    class Timed(FakeConnection):
        async def send(self, commands: Sequence[Command], timeout_s: float) -> list[Reply]:
            given_s.append(timeout_s)
            return await super().send(commands, timeout_s)

    given_s: list[float] = []
    connection = Timed()
    commit = GroupCommit(Sender(connection, 5), 100)
    for deadlines_s in ((1, 3), (3, 1), (1, 30)):
        await asyncio.gather(*(run(commit, "a", timeout_s) for timeout_s in deadlines_s))
    assert given_s == [5, 5, 5]
    await commit.close()


async def test_the_barrier_is_in_the_same_send_and_last() -> None:
    connection = FakeConnection()
    commit = guarded(connection, 2)
    assert await run(commit, "a") == Committed("a", 1)
    (commands,) = connection.sent
    assert [command[0] for command in commands] == ["EVALSHA", "WAIT", "ROLE", "INFO"]
    await commit.close()


async def test_without_replicas_no_request_waits() -> None:
    connection = FakeConnection()
    commit = GroupCommit(Sender(connection, 5), 100)
    assert await run(commit, "a") == Committed("a", 0)
    assert [command[0] for command in connection.sent[0]] == ["EVALSHA"]
    await commit.close()


@pytest.mark.parametrize("acked", [0, 1, redis.exceptions.ResponseError("UNBLOCKED")])
async def test_too_few_replicas_is_unknown(acked: object) -> None:
    connection = FakeConnection(barrier(acked, role("one", "two")))
    error = await failure(guarded(connection, 3), timeout_s=0.05)
    assert type(error) is WriteOutcomeUnknown


@pytest.mark.parametrize("answer", [[b"slave", b"h", 1, b"connected", 7], RuntimeError("closed")])
async def test_a_demoted_node_confirms_nothing(answer: object) -> None:
    connection = FakeConnection(barrier(1, answer))
    troubles: list[str] = []
    commit = guarded(connection, 2, on_trouble=troubles.append)
    error = await failure(commit)
    assert type(error) is WriteOutcomeUnknown
    assert troubles


@pytest.mark.parametrize(
    "refusal",
    [redis.exceptions.ReadOnlyError("READONLY You can't write"), redis.exceptions.NoScriptError()],
)
async def test_a_refusal_of_a_deposed_master_is_definite(refusal: Exception) -> None:
    # A coordinated failover pauses writes, and refuses those that waited when it is over.
    def answer(commands: Sequence[Command]) -> list[Reply]:
        return ["done", refusal, 0, [b"slave", b"ip", 1, b"connected", 7], b""]

    connection = FakeConnection(answer)
    connection.free.clear()
    commit = guarded(connection, 2)
    asked = [run(commit, value) for value in ("ran", "refused")]
    await turns()
    connection.free.set()
    with pytest.raises(WriteOutcomeUnknown):
        await asked[0]
    with pytest.raises(StoreUnreachable):
        await asked[1]
    assert len(connection.sent) == 1
    await commit.close()


async def test_an_internal_error_leaves_no_request_waiting(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def broken(_: Sequence[Command]) -> list[Reply]:
        raise KeyError("a mistake")

    connection = FakeConnection(broken)
    commit = GroupCommit(Sender(connection, 5), 100)
    async with asyncio.timeout(5):
        with pytest.raises(WriteOutcomeUnknown, match="internal error"):
            await run(commit, "a")
    assert "(group commit); all pending requests fail" in caplog.text
    connection.answer = echo
    assert (await run(commit, "b")).reply == "b"
    await commit.close()


async def test_a_request_that_expires_during_the_check_of_the_node_is_not_sent():
    async def check(_timeout_s):
        await asyncio.wait([late])
        return False

    connection = FakeConnection()
    commit = GroupCommit(Sender(connection, 5, check=check), 100)
    late, patient = run(commit, "late", timeout_s=0.05), run(commit, "patient")
    assert (await patient).reply == "patient"
    assert type(late.exception()) is StoreUnreachable
    assert [command[-1] for commands in connection.sent for command in commands] == ["patient"]
    await commit.close()


async def test_a_request_is_moved_if_its_connection_closes_during_the_check_of_the_node():
    commit = GroupCommit(Sender(FakeConnection(), 5, check=lambda _: asyncio.Event().wait()), 100)
    asked = run(commit, "a")
    await turns()
    await commit.close()
    with pytest.raises(ConnectionRetiredError):
        await asked


async def test_a_request_that_was_not_sent_is_moved_to_another_connection() -> None:
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 100)
    sent = run(commit, "sent")
    await turns()
    waiting = run(commit, "waiting")
    await turns()
    await commit.close()
    with pytest.raises(WriteOutcomeUnknown):
        await sent
    with pytest.raises(ConnectionRetiredError):
        await waiting
    with pytest.raises(ConnectionRetiredError):
        await run(commit, "later")


@pytest.mark.parametrize(
    "reply",
    [
        redis.exceptions.MovedError("1 10.0.0.2:7000"),
        redis.exceptions.AskError("1 10.0.0.2:7000"),
        redis.exceptions.TryAgainError("on its way"),
    ],
)
async def test_keys_that_are_elsewhere_are_looked_for_there(
    reply: redis.exceptions.RedisError,
) -> None:
    commit = GroupCommit(Sender(FakeConnection(lambda commands: [reply] * len(commands)), 5), 100)
    with pytest.raises(NotHereError) as caught:
        await run(commit, "a")
    assert caught.value.reply is reply
    await commit.close()


@pytest.mark.parametrize(
    ("problem", "kind"),
    [(NotSentError("refused"), StoreUnreachable), (ReplyLostError("reset"), WriteOutcomeUnknown)],
)
async def test_a_lost_reply_is_unknown_and_a_send_that_failed_is_not(
    problem: Exception, kind: type[DdqError]
) -> None:
    def fail(_: Sequence[Command]) -> list[Reply]:
        raise problem

    error = await failure(GroupCommit(Sender(FakeConnection(fail), 5), 100))
    assert type(error) is kind
    assert error.definite is (kind is StoreUnreachable)


async def test_a_deadline_that_passes_before_the_send_is_definite_and_after_it_is_not() -> None:
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 100)
    sent = run(commit, "sent", timeout_s=0.05)
    await turns()
    waiting = run(commit, "waiting", timeout_s=0.05)
    with pytest.raises(WriteOutcomeUnknown):
        await sent
    with pytest.raises(StoreUnreachable):
        await waiting
    connection.free.set()
    # What is out of time is not sent after all.
    assert (await run(commit, "next")).reply == "next"
    assert [command[-1] for commands in connection.sent for command in commands] == ["sent", "next"]
    await commit.close()


async def test_too_many_are_refused_before_anything_is_sent() -> None:
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 1)
    first = run(commit, "a")
    await turns()
    second = run(commit, "b")
    await turns()
    with pytest.raises(Overloaded):
        await run(commit, "c")
    connection.free.set()
    await asyncio.gather(first, second)
    await commit.close()


async def test_waiting_requests_are_bounded_in_bytes() -> None:
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 100, queue_max_bytes=100)
    first = run(commit, "x" * 200)
    await turns()
    with pytest.raises(Overloaded, match="200 bytes"):
        await run(commit, "a")
    connection.free.set()
    await first
    connection.free.clear()
    waiting = [run(commit, "x" * 50), run(commit, "x" * 50)]
    await turns()
    with pytest.raises(Overloaded):
        await run(commit, "a")
    connection.free.set()
    await asyncio.gather(*waiting)
    assert (await run(commit, "a")).reply == "a"
    await commit.close()


async def test_a_request_whose_caller_has_gone_keeps_no_bytes() -> None:
    """It stays in the queue until its turn, which may be seconds away."""
    connection = FakeConnection()
    connection.free.clear()
    commit = GroupCommit(Sender(connection, 5), 100, queue_max_bytes=100)
    first = run(commit, "a")
    await turns()
    gone = run(commit, "x" * 99)
    await turns()
    gone.cancel()
    await turns()
    (left,) = commit._queue
    assert not left.args
    last = run(commit, "y" * 99)
    connection.free.set()
    assert [(await task).reply for task in (first, last)] == ["a", "y" * 99]
    assert [command[-1] for commands in connection.sent for command in commands] == ["a", "y" * 99]
    assert commit._queued_bytes == 0
    await commit.close()


async def test_replies_that_are_held_count_with_their_bytes() -> None:
    def answer(commands: Sequence[Command]) -> list[Reply]:
        return [["OK", b"x" * 1_000, 7], *barrier(0, role("a", "b"))(commands[1:])]

    commit = guarded(FakeConnection(answer), 3, queue_max_bytes=500)
    held = run(commit, "a")
    await turns()
    assert commit.unconfirmed_count == 1
    with pytest.raises(Overloaded, match="bytes of requests and replies"):
        await run(commit, "b")
    held.cancel()
    await asyncio.gather(held, return_exceptions=True)
    assert commit._queued_bytes == 0
    await commit.close()


async def test_a_script_that_the_store_does_not_know_is_sent_as_text_once() -> None:
    def forgetful(commands: Sequence[Command]) -> list[Reply]:
        return [
            redis.exceptions.NoScriptError("NOSCRIPT") if command[0] == "EVALSHA" else "done"
            for command in commands
        ]

    connection = FakeConnection(forgetful)
    commit = GroupCommit(Sender(connection, 5), 100)
    assert (await run(commit, "a")).reply == "done"
    assert [commands[0][:2] for commands in connection.sent] == [
        ("EVALSHA", SCRIPT.sha1), ("EVAL", SCRIPT.source),
    ]  # fmt: skip
    await commit.close()


@pytest.mark.parametrize("runs_first", [True, False])
async def test_requests_that_share_an_unknown_script_send_its_text_once(runs_first: bool) -> None:
    """Otherwise each process sends a new master up to 16 MB at the moment of a failover."""
    known = False

    def restarted(commands: Sequence[Command]) -> list[Reply]:
        nonlocal known
        replies: list[Reply] = []
        for command in commands:
            if command[-1] == "0" and command[0] == "EVAL" and not runs_first:
                # Its slot has moved, and the node did not look at the text.
                replies.append(redis.exceptions.MovedError("1 other:1"))
                continue
            known = known or command[0] == "EVAL"
            replies.append("done" if known else redis.exceptions.NoScriptError("NOSCRIPT"))
        return replies

    connection = FakeConnection(restarted)
    commit = GroupCommit(Sender(connection, 5), 100)
    first, *others = [run(commit, str(number)) for number in range(100)]
    assert {(await other).reply for other in others} == {"done"}
    await asyncio.gather(first, return_exceptions=True)
    assert isinstance(first.exception(), NotHereError) is not runs_first
    texts = [sum(command[0] == "EVAL" for command in commands) for commands in connection.sent]
    assert texts == ([0, 1] if runs_first else [0, 1, 99])
    await commit.close()


async def test_a_connection_that_was_closed_while_it_was_idle_costs_no_request() -> None:
    """As after a restart of the store: nothing was sent, so that it is sent on a new one."""
    closed = False

    def answer(commands: Sequence[Command]) -> list[Reply]:
        nonlocal closed
        if closed:
            closed = False
            raise NotSentError("the store has closed the connection")
        return echo(commands)

    troubles: list[str] = []
    commit = GroupCommit(Sender(FakeConnection(answer), 5), 100, on_trouble=troubles.append)
    assert (await run(commit, "a")).reply == "a"
    closed = True
    asked = [run(commit, value) for value in ("b", "c")]
    assert [(await each).reply for each in asked] == ["b", "c"]
    assert len(troubles) == 1, "another node may be the master now"
    await commit.close()


async def test_a_store_that_is_away_is_tried_once_more_and_no_more() -> None:
    connection = FakeConnection()
    commit = GroupCommit(Sender(connection, 5), 100)
    await run(commit, "a")

    def refuse(_: Sequence[Command]) -> list[Reply]:
        raise NotSentError("refused")

    connection.answer = refuse
    for sends_count in (2, 1):
        before = len(connection.sent)
        with pytest.raises(StoreUnreachable, match="refused"):
            await run(commit, "b")
        assert len(connection.sent) == before + sends_count
    await commit.close()


async def test_one_script_that_fails_harms_no_other() -> None:
    def second_fails(commands: Sequence[Command]) -> list[Reply]:
        return [
            redis.exceptions.ResponseError("user_script:1: boom") if command[-1] == "b" else "done"
            for command in commands
        ]

    commit = GroupCommit(Sender(FakeConnection(second_fails), 5), 100)
    good, bad = run(commit, "a"), run(commit, "b")
    assert (await good).reply == "done"
    with pytest.raises(StoreMalformed, match="boom"):
        await bad
    await commit.close()
