"""Requests about single tasks share a script, and each keeps its own outcome and time."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace

import pytest

from chaos.eventually import eventually
from ddq import errors
from ddq.config import LIMITS
from ddq.server.services.merging import Merging
from ddq.store.pipeline.runner import Call
from ddq.store.schema.types import Settlement
from ddq.task import Outcome


class Script:
    """An operation of the store; each run is answered when the test lets it.

    Attributes:
        runs: the ids of each run.
        calls: of each run.
        errors: of items by id; of the next run by the name "run".
    """

    def __init__(self) -> None:
        self.runs: list[list[str]] = []
        self.calls: list[Call] = []
        self.errors: dict[str, errors.DdqError] = {}
        self.open = asyncio.Event()
        self.open.set()

    async def __call__(
        self, topic: str, items: Sequence[Settlement], call: Call
    ) -> list[Outcome[str]]:
        self.runs.append([item.id for item in items])
        self.calls.append(call)
        await self.open.wait()
        if "run" in self.errors:
            raise self.errors.pop("run")
        return [
            Outcome(None, self.errors[item.id])
            if item.id in self.errors
            else Outcome(f"{topic}/{item.id}")
            for item in items
        ]


@pytest.fixture
def script() -> Script:
    return Script()


@pytest.fixture
def merged(script: Script) -> Merging[Settlement, str]:
    return Merging(script, lambda _, task_id: int(task_id.startswith("other")))


def start(
    merged: Merging[Settlement, str],
    *ids: str,
    not_after_ms: int = 5_000,
    in_s: float = 60.0,
    size_bytes: int = 1,
) -> list[asyncio.Task[Outcome[str]]]:
    call = Call(asyncio.get_running_loop().time() + in_s, not_after_ms)
    return [
        asyncio.ensure_future(merged.submit("t", Settlement(each, b"token"), call, size_bytes))
        for each in ids
    ]


async def settle() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_requests_of_a_moment_share_a_run(
    merged: Merging[Settlement, str], script: Script
) -> None:
    outcomes = await asyncio.gather(*start(merged, "a", "b", "c"))
    assert [outcome.value for outcome in outcomes] == ["t/a", "t/b", "t/c"]
    assert script.runs == [["a", "b", "c"]]
    await settle()
    assert merged._batcher.queues["t", 0].is_idle


async def test_requests_that_arrive_during_a_run_are_run_together_when_it_ends(
    merged: Merging[Settlement, str], script: Script
) -> None:
    merged._batcher.policy = replace(merged._batcher.policy, wait_max_s=60.0)
    script.open.clear()
    first = start(merged, "a")
    await settle()
    later = [*start(merged, "b"), *start(merged, "c")]
    await settle()
    assert script.runs == [["a"]]
    script.open.set()
    await asyncio.gather(*first, *later)
    assert script.runs == [["a"], ["b", "c"]]


async def test_a_run_that_is_not_answered_holds_up_no_other(
    merged: Merging[Settlement, str], script: Script
) -> None:
    script.open.clear()
    waiting = start(merged, "a")
    await settle()
    waiting += start(merged, "b", "other")
    await settle()
    assert script.runs == [["a"], ["other"]], "another shard does not wait"
    await eventually(lambda: len(script.runs) == 3, 10.0)
    assert script.runs[2] == ["b"]
    script.open.set()
    await asyncio.gather(*waiting)


async def arrive_one_after_another(merged: Merging[Settlement, str], *ids: str) -> None:
    """Requests that gRPC hands over with a few turns of the event loop between them."""
    outcomes = []
    for each in ids:
        outcomes += start(merged, each)
        for _ in range(3):
            await asyncio.sleep(0)
    await asyncio.gather(*outcomes)


async def test_a_run_waits_for_requests_that_follow_where_runs_are_shared(
    merged: Merging[Settlement, str], script: Script
) -> None:
    merged._batcher.policy = replace(merged._batcher.policy, linger_max_s=60.0)
    merged._batcher.policy = replace(merged._batcher.policy, linger_s=0.2)
    await arrive_one_after_another(merged, "a", "b")
    assert script.runs == [["a"], ["b"]], "a request that is alone waits for nothing"
    await asyncio.gather(*start(merged, "a", "b"))
    script.runs.clear()
    await arrive_one_after_another(merged, "a", "b", "c")
    assert script.runs == [["a", "b", "c"]]


async def test_requests_that_follow_without_a_pause_are_run_after_a_time(
    merged: Merging[Settlement, str], script: Script
) -> None:
    merged._batcher.policy = replace(merged._batcher.policy, linger_max_s=0.0)
    await asyncio.gather(*start(merged, "a", "b"))
    script.runs.clear()
    await arrive_one_after_another(merged, "a", "b", "c")
    assert script.runs == [["a"], ["b"], ["c"]]


async def test_a_run_is_bounded_and_names_no_task_twice(
    merged: Merging[Settlement, str], script: Script
) -> None:
    half = LIMITS.batch_max_bytes // 2
    await asyncio.gather(*start(merged, "a", "b", "c", size_bytes=half))
    assert script.runs == [["a", "b"], ["c"]]
    script.runs.clear()
    await asyncio.gather(*start(merged, "a", "b", "a"))
    assert script.runs == [["a", "b"], ["a"]]
    script.runs.clear()
    many = [str(number) for number in range(LIMITS.batch_max_items + 1)]
    await asyncio.gather(*start(merged, *many))
    assert [len(run) for run in script.runs] == [LIMITS.batch_max_items, 1]


async def test_requests_with_deadlines_far_apart_do_not_share_a_run(
    merged: Merging[Settlement, str], script: Script
) -> None:
    await asyncio.gather(*start(merged, "a", in_s=2.0), *start(merged, "b", "c", in_s=60.0))
    assert script.runs == [["a"], ["b", "c"]]
    script.runs.clear()
    await asyncio.gather(
        *start(merged, "a", in_s=59.2),
        *start(merged, "b", in_s=60.0),
        *start(merged, "c", in_s=58.4),
    )
    assert script.runs == [["a", "b"], ["c"]], "b and c are further apart than each is from a"


async def test_a_short_deadline_does_not_end_a_run_for_callers_that_wait_longer(
    merged: Merging[Settlement, str], script: Script
) -> None:
    await asyncio.gather(*start(merged, "a", in_s=9.0), *start(merged, "b", in_s=9.9))
    assert script.runs == [["a", "b"]]
    script.runs.clear()
    await asyncio.gather(*start(merged, "a", in_s=0.5), *start(merged, "b", in_s=0.9))
    assert script.runs == [["a"], ["b"]]


async def test_an_error_is_that_of_its_item_and_an_error_of_the_run_is_copied(
    merged: Merging[Settlement, str], script: Script
) -> None:
    script.errors["b"] = errors.LeaseLost("gone")
    first, second = await asyncio.gather(*start(merged, "a", "b"))
    assert first.value == "t/a"
    assert isinstance(second.error, errors.LeaseLost)
    script.errors["run"] = errors.StoreUnreachable("away")
    found = await asyncio.gather(*start(merged, "a", "b"), return_exceptions=True)
    assert [type(error) for error in found] == [errors.StoreUnreachable] * 2
    assert found[0] is not found[1], "one that both raise would collect tracebacks"


async def test_a_request_is_expired_by_its_own_time_only(
    merged: Merging[Settlement, str], script: Script
) -> None:
    """The script knows one moment for all of its items, the earliest."""
    script.open.clear()
    script.errors["run"] = errors.RequestExpired("late")
    early, late = start(merged, "a", not_after_ms=1_000), start(merged, "b", not_after_ms=2_000)
    await settle()
    script.open.set()
    results = await asyncio.gather(*early, *late, return_exceptions=True)
    assert script.runs == [["a", "b"], ["b"]]
    assert [call.not_after_ms for call in script.calls] == [1_000, 2_000]
    expired, done = results
    assert isinstance(expired, errors.RequestExpired)
    assert isinstance(done, Outcome)
    assert done.value == "t/b"


async def test_requests_whose_time_is_over_cost_the_others_few_runs(
    merged: Merging[Settlement, str], script: Script
) -> None:
    """The store's clock is past the times of the first three."""

    async def judge(topic: str, items: Sequence[Settlement], call: Call) -> list[Outcome[str]]:
        outcomes = await script(topic, items, call)
        if call.not_after_ms < 1_003:
            raise errors.RequestExpired("late")
        return outcomes

    merged._operation = judge
    outcomes = await asyncio.gather(
        *[
            each
            for number in range(100)
            for each in start(merged, str(number), not_after_ms=1_000 + number)
        ],
        return_exceptions=True,
    )
    assert [isinstance(each, errors.RequestExpired) for each in outcomes] == 3 * [True] + 97 * [
        False
    ]
    assert len(script.runs) <= 15


async def test_a_request_whose_caller_has_gone_is_not_run_and_the_others_are(
    merged: Merging[Settlement, str], script: Script
) -> None:
    gone, other = start(merged, "a", "b")
    await asyncio.sleep(0)
    gone.cancel()
    assert (await other).value == "t/b"
    assert script.runs == [["b"]]
