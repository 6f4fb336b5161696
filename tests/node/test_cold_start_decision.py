"""The choice of a node after a cold start, over all disk states and boot orders."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, replace

import pytest

from ddq.node.decision import Wait
from ddq.node.without_terms.cold_start import Elect, Position, State, decide_cold_start
from ddq.node.without_terms.survey import Survey

A, B, C, D = (f"10.0.0.{n}:7000" for n in range(1, 5))

# A write is (shard, store time). The first master wrote OLD; its successor was promoted at 100.
OLD = (("x", 10), ("y", 20), ("x", 30))
PROMOTED_MS = 100
NEW = (*OLD, ("x", 110), ("y", 120), ("z", 130))
# Writes of the deposed master that nobody acknowledged: before the promotion, or after a pause.
FORK = (*OLD, *(("x", 40 + n) for n in range(9)))
LATE_FORK = (*OLD, *((shard, 200 + n) for n in range(9) for shard in "xyz"))


@dataclass(frozen=True)
class Disk:
    writes: tuple[tuple[str, int], ...]
    followed: str | None = None
    master_since_ms: int | None = None
    # Whether the node had every acknowledged write, and has lost some.
    damaged: bool = False

    @property
    def position(self) -> Position:
        shards: dict[str, tuple[int, int]] = {}
        for shard, time_ms in self.writes:
            shards[shard] = (shards.get(shard, (0, 0))[0] + 1, time_ms)
        return Position(shards, not self.writes, self.followed, self.master_since_ms)

    def has(self, writes) -> bool:
        return self.writes[: len(writes)] == writes


def master_disks(acknowledged):
    current = Disk(acknowledged, master_since_ms=PROMOTED_MS)
    return [
        current,
        replace(current, writes=(*acknowledged, ("x", 140))),
        *(
            replace(current, writes=acknowledged[:n], damaged=True)
            for n in range(len(acknowledged))
        ),
        Disk((), damaged=True),
    ]


def other_disks(acknowledged, master):
    return [
        Disk(acknowledged, followed=master),
        Disk(acknowledged[:-1], followed=master),
        Disk(acknowledged[:-1], followed=master, damaged=True),
        Disk((), damaged=True),
        # Down since before the failover.
        Disk(OLD[:2], followed="10.0.0.9:7000"),
        Disk(FORK, master_since_ms=1),
        Disk(LATE_FORK, master_since_ms=1),
        # Told to follow the new master, and stopped before it had synchronized.
        Disk(FORK, followed=master),
    ]


def stores(count, acknowledged, master_index):
    """Yield every store in which a majority had the writes, and at most one disk lost them."""
    nodes = [f"10.0.0.{n}:7000" for n in range(1, count + 1)]
    master = nodes.pop(master_index)
    others = other_disks(acknowledged, master)
    for first in master_disks(acknowledged):
        for rest in itertools.combinations_with_replacement(others, count - 1):
            disks = dict(zip([master, *nodes], [first, *rest], strict=True))
            damaged = sum(disk.damaged for disk in disks.values())
            holders = sum(disk.has(acknowledged) for disk in disks.values())
            if damaged <= 1 and holders + damaged > count // 2:
                yield master, disks


@pytest.mark.parametrize("acknowledged", [OLD, NEW], ids=["idle", "writing"])
@pytest.mark.parametrize(("count", "master_index"), [(3, 0), (3, 1), (3, 2), (5, 2)])
def test_no_boot_order_elects_a_node_that_lacks_acknowledged_writes(
    count, master_index, acknowledged
) -> None:
    elected = 0
    for master, disks in stores(count, acknowledged, master_index):
        positions = {node: disk.position for node, disk in disks.items()}
        # The decision has no memory, so the subsets are the steps of every boot order.
        for size in range(1, count + 1):
            for booted in itertools.combinations(disks, size):
                reports = dict.fromkeys(disks, State.UNREACHABLE)
                reports |= {node: positions[node] for node in booted}
                choice = decide_cold_start(reports, master=master, min_replicas_count=count // 2)
                if isinstance(choice, Elect):
                    assert disks[choice.node].has(acknowledged), (choice, disks)
                    elected += 1
                elif size == count:
                    assert any(disk.damaged for disk in disks.values()), (choice, disks)
    assert elected > 20


MASTER = Disk(NEW, master_since_ms=PROMOTED_MS).position
CURRENT = Disk(NEW, followed=A).position
STALE = Disk(NEW[:4], followed=A).position
TRUNCATED = Disk(NEW[:4], master_since_ms=PROMOTED_MS).position
EMPTY = Position(empty=True)
GONE = State.UNREACHABLE


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ((MASTER, CURRENT, CURRENT), Elect(A)),
        ((TRUNCATED, STALE, CURRENT), Elect(C)),
        ((EMPTY, CURRENT, STALE), Elect(B)),
        ((EMPTY, EMPTY, EMPTY), Elect(A)),
        ((MASTER, EMPTY, EMPTY), Elect(A)),
        ((EMPTY, EMPTY, STALE), "a majority of them has lost its data"),
        ((EMPTY, CURRENT, Disk(LATE_FORK, master_since_ms=1).position), "diverged"),
        # The Sentinels' files are older than the last failover.
        ((MASTER, CURRENT, Disk(FORK, master_since_ms=150).position), "diverged"),
        # The named master has an old copy of another master's folder, or of its own.
        ((TRUNCATED, STALE, MASTER), Elect(C)),
        ((TRUNCATED, EMPTY, Disk(NEW, followed=B).position), "diverged"),
        ((TRUNCATED, STALE, GONE), f"{C} (unreachable)"),
        ((MASTER, CURRENT, State.LOADING), f"{C} (loading its data)"),
        # An ordinary failover is the Sentinels' job.
        ((MASTER, CURRENT, State.RUNNING), f"the Sentinels can elect {C}"),
        ((MASTER,), "no replica"),
        # The Sentinels remember a node that has left.
        ((MASTER, CURRENT, STALE, GONE), Elect(A)),
        ((TRUNCATED, STALE, EMPTY, GONE), f"{D} (unreachable)"),
        ((GONE, STALE, STALE, STALE), f"{A} (unreachable)"),
    ],
)
def test_cases(reports, expected) -> None:
    by_node = dict(zip((A, B, C, D), reports, strict=False))
    choice = decide_cold_start(by_node, master=A, min_replicas_count=1)
    if isinstance(expected, str):
        assert isinstance(choice, Wait)
        assert expected in choice.why
    else:
        assert choice == expected


def test_an_operators_choice_holds_although_the_clock_is_behind_the_shards() -> None:
    (start,) = CURRENT.restarted("id", 1, [], by_operator=True)
    assert start.supersedes(Disk((*NEW, ("x", 130))).position)
    assert not start.supersedes(Disk((*NEW, ("x", 131))).position)


def test_an_operator_is_sent_to_the_newest_waiting_node_and_kept_from_the_others() -> None:
    survey = Survey(A, {A: GONE, B: STALE, C: CURRENT})
    assert f"`ddq cold-start elect {C}`" in survey.advice()
    assert survey.objection(C) is None
    assert f"{C} has newer data" in survey.objection(B)
    assert "not a waiting data node" in survey.objection(A)
    assert f"can elect {B}" in Survey(A, {A: MASTER, B: State.RUNNING, C: CURRENT}).objection(A)
