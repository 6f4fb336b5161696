"""What `ddq terms status` and a guard's log say about sick, unexpected and lost nodes."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from ddq.node.guard.advice import problem
from ddq.node.guard.choice import Choice
from ddq.node.guard.membership import group_of
from ddq.node.guard.state import NodeState, user_at_start
from ddq.node.guard.status import read_status
from ddq.store.sickness import REPORT_SETTING, Sickness
from ddq.store.term import Stamp


def link_to(name, lag_s=0):
    return f"ip={name},port=1,state=online,offset=9,lag={lag_s}"


def store(members="abc", running="abc", user="ddq-term-1", **changes):
    """Return an observer of a store that a leads. ``changes`` go into a node's INFO and CONFIG."""
    stamp = Stamp(1, 0, "a", {f"{name}:1": name for name in members}, "store", enabled=True)
    link = Mock(send=AsyncMock(return_value=[b" name=ddq-guard/a:1/0"]))
    leader = {"role": "master"} | {f"slave{n}": link_to(at) for n, at in enumerate(running[1:])}
    replica = {"role": "slave", "master_host": "a", "master_port": "1"}
    nodes = []
    for name in running:
        fields = {"run_id": name, "masteruser": user, "valkey_version": "9.1.2"}
        fields |= leader if name == "a" else replica | {"master_link_status": "up"}
        fields |= changes.get(name, {})
        users = {user: {"on"}} if name == "a" else {}
        nodes.append(
            NodeState(f"{name}:1", link, fields, fields, users, is_sealed=True, stamp=stamp)
        )
    return SimpleNamespace(
        own=None,
        cause=lambda *_: "does not answer",
        sentinels=SimpleNamespace(failures={}),
        observe=AsyncMock(return_value=(group_of(nodes, (), None), Choice("a:1"))),
    )


async def status(observer):
    rows, lines = await read_status(observer)
    return " ".join([*(f"{row[0]}={row[1]}" for row in rows), *lines])


@pytest.mark.parametrize("sickness", Sickness)
@pytest.mark.parametrize("shape", [{}, {"running": "bc"}, {"running": "b"}, {"user": ""}], ids=str)
async def test_a_sick_node_is_named_in_any_state_of_the_store(sickness, shape):
    observer = store(b={REPORT_SETTING: sickness.report}, **shape)
    sentence = f"b:1 {sickness.cause}; {sickness.remedy}."
    assert sentence in await status(observer)
    assert sentence in problem(observer, *await observer.observe())


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"aof_last_write_status": "err"}, "a:1 cannot write to its disk"),
        ({"slave2": link_to("x")}, "x:1 copies the leader"),
        ({"slave2": link_to("x", lag_s=30)}, "x:1 copies the leader"),
    ],
)
async def test_a_leader_that_confirms_nothing_is_not_said_to(fields, words):
    assert "confirms writes" in await status(store(a={"slave2": link_to("b", lag_s=30)}))
    said = await status(store(a=fields))
    assert words in said
    assert "confirms writes" not in said


async def test_a_failing_copy_names_differing_versions():
    failing = {REPORT_SETTING: Sickness.FAILING_COPY.report, "master_link_status": "down"}
    said = await status(store(b=failing | {"valkey_version": "", "redis_version": "7.0.15"}))
    assert "b:1=not in sync, sick" in said
    assert "Redis 7.0.15 here, Valkey 9.1.2 there" in said
    assert "Upgrade the store's server" in said


async def test_a_failing_copy_is_named_while_the_node_loads():
    observer = store(running="ab")
    observer.cause = lambda *_: "says: Valkey is loading the dataset in memory"
    group, choice = await observer.observe()
    observer.observe.return_value = replace(group, loading=["c:1"]), choice
    config = [REPORT_SETTING.encode(), Sickness.FAILING_COPY.report.encode()]
    link = Mock(send=AsyncMock(return_value=[b"loading:1", config]))
    observer.access = Mock(to_node=AsyncMock(return_value=link))
    assert "c:1 fails again and again" in await status(observer)


async def test_two_missing_hosts_of_five_have_a_runbook():
    assert "Lose two of five hosts" in await status(store("abcde", "abc"))
    assert "Lose two" not in await status(store("abcde", "abcd"))


async def test_a_node_that_its_disk_blocks_is_named_through_its_guard():
    observer = store(running="ab")
    group, _ = await observer.observe()
    group.leader.link.send.return_value = [b" name=ddq-guard/c:1/0/ddq-sick-slow-disk age=1"]
    assert "c:1 needs over 1 s to sync" in await status(observer)


async def test_a_restarted_node_is_waiting_even_if_a_sentinel_points_it_at_the_leader():
    restarted = {"masteruser": user_at_start(1), "run_id": "new", "master_link_status": "down"}
    said = await status(store(running="ab", a={"slave0": ""}, b=restarted))
    assert "b:1=waiting" in said
    assert "Start c:1." in said
    assert "`ddq cold-start elect a:1`" in said


async def test_a_failed_snapshot_needs_another_snapshot():
    fields = {"save": "60 1", "stop-writes-on-bgsave-error": "yes", "rdb_last_bgsave_status": "err"}
    assert "then run BGSAVE" in await status(store(b=fields))
