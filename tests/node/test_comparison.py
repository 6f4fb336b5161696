"""The choice of a node at the first start, over all disk states and boot orders."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, replace

import pytest

from ddq.node.first_start.comparison import accounts_for
from ddq.node.first_start.survey import Survey
from ddq.node.position import Position, State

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


def survey(reports, master=A, **more) -> Survey:
    """Return the survey of nodes that list each other, unless a position has its own peers."""
    listing = {
        node: replace(each, peers=each.peers or tuple(reports))
        for node, each in reports.items()
        if isinstance(each, Position)
    }
    return Survey(master, reports | listing, **more)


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
                found = survey(reports, master)
                if found.winner:
                    assert disks[found.winner].has(acknowledged), (found.winner, disks)
                    elected += 1
                elif size == count:
                    assert any(disk.damaged for disk in disks.values()), (found.advice(), disks)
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
        ((MASTER, CURRENT, CURRENT), A),
        ((TRUNCATED, STALE, CURRENT), C),
        ((EMPTY, CURRENT, STALE), B),
        ((EMPTY, EMPTY, EMPTY), f"restart {A} with --bootstrap"),
        ((EMPTY, replace(EMPTY, bootstrap=True), EMPTY), A),
        ((replace(EMPTY, bootstrap=True), EMPTY, GONE), "the store would be empty"),
        ((MASTER, EMPTY, EMPTY), A),
        ((replace(EMPTY, bootstrap=True), EMPTY, STALE), "Most data nodes are empty"),
        ((EMPTY, CURRENT, Disk(LATE_FORK, master_since_ms=1).position), "diverged"),
        # The Sentinels' files are older than the last failover.
        ((MASTER, CURRENT, Disk(FORK, master_since_ms=150).position), "diverged"),
        # The named master has an old copy of another master's folder, or of its own.
        ((TRUNCATED, STALE, MASTER), C),
        ((TRUNCATED, EMPTY, Disk(NEW, followed=B).position), "diverged"),
        ((replace(MASTER, store="one"), replace(STALE, store="other"), EMPTY), "diverged"),
        ((TRUNCATED, STALE, GONE), f"may be on {C}"),
        ((MASTER, CURRENT, State.LOADING), f"until the data of {C} is loaded"),
        ((MASTER, CURRENT, State.DENIED), f"DDQ_NODE_PASSWORD of {C}"),
        ((MASTER, CURRENT, State.RUNNING), f"{C} is running"),
        ((MASTER, replace(STALE, peers=(A, B, C)), STALE, STALE), f"--peers of {B} are not"),
    ],
)
def test_cases(reports, expected) -> None:
    found = survey(dict(zip((A, B, C, D), reports, strict=False)))
    assert found.winner == (expected if expected in {A, B, C} else None)
    assert expected in found.advice()


def test_no_node_wins_without_the_sentinels() -> None:
    found = survey({A: MASTER, B: CURRENT, C: CURRENT}, master=None)
    assert found.winner is None
    assert "Most Sentinels cannot be queried" in found.advice()


def test_a_node_gives_up_only_data_that_the_store_accounts_for() -> None:
    earlier = EMPTY.restarted("earlier", 1, [], by_operator=False)
    stale, current = (replace(each, starts=earlier) for each in (STALE, CURRENT))
    first = stale.restarted("first", 200, [], by_operator=False)
    assert accounts_for(first, stale, is_same_store=False)
    # Its disk was not mounted when the nodes compared their data.
    assert not accounts_for(first, current, is_same_store=True)
    # Its disk is from before `ddq terms enable` of ddq 0.10.
    assert accounts_for(earlier, current, is_same_store=False)
    # Two stores that began as bare servers have no starts.
    assert not accounts_for((), CURRENT, is_same_store=False)
    assert accounts_for((), CURRENT, is_same_store=True)


def test_an_operators_choice_holds_although_the_clock_is_behind_the_shards() -> None:
    (start,) = CURRENT.restarted("id", 1, [], by_operator=True)
    assert start.supersedes(Disk((*NEW, ("x", 130))).position)
    assert not start.supersedes(Disk((*NEW, ("x", 131))).position)


def test_an_operator_is_sent_to_the_newest_waiting_node_and_kept_from_the_others() -> None:
    found = survey({A: GONE, B: STALE, C: CURRENT})
    assert f"`ddq cold-start elect {C}`" in found.advice()
    assert found.objection(C) is None
    assert f"{C} has newer data" in found.objection(B)
    assert "not a waiting data node" in found.objection(A)
    assert f"{B} is running" in survey({A: MASTER, B: State.RUNNING, C: CURRENT}).objection(A)
