"""What an operator is told about disks and unfinished changes."""

from dataclasses import replace
from types import SimpleNamespace

from ddq.node.guard import first_sync
from ddq.node.guard.advice import problem
from ddq.node.guard.choice import Choice
from ddq.node.guard.membership import group_of
from ddq.node.guard.state import NodeState
from ddq.store.term import Stamp

STAMP = Stamp(1, 0, "a", {"a:1": "a", "b:1": "b", "c:1": "c"}, "store", enabled=True)
OBSERVER = SimpleNamespace(own=None, cause=lambda *_: "does not answer")


def group(stamp, **info):
    config = {"masteruser": "ddq-term-1"}
    nodes = (
        NodeState(at, None, {"run_id": run_id, **info}, config, {}, is_sealed=True, stamp=stamp)
        for at, run_id in stamp.members.items()
    )
    return group_of(nodes, (), None)


def test_a_node_that_is_cut_off_warns_against_an_election():
    alone = group_of([group(STAMP).nodes["b:1"]], (), None)
    assert "repair the network instead" in problem(OBSERVER, alone, Choice("a:1"))


def test_a_node_that_cannot_write_is_named():
    assert problem(OBSERVER, group(STAMP), Choice("a:1")) is None
    failing = group(STAMP, aof_last_write_status="err")
    assert "c:1 cannot write to its disk" in problem(OBSERVER, failing, Choice("a:1"))


async def test_a_restarted_node_reports_a_full_disk_until_it_is_in_sync(monkeypatch, caplog):
    common = "role:slave master_link_status:up aof_rewrite_in_progress:0 aof_rewrite_scheduled:0"
    replies = [f"{common} aof_last_bgrewrite_status:{status}" for status in ("err", "ok")]

    async def send(_command):
        return [replies.pop(0).replace(" ", "\r\n").encode()]

    async def to_node(_address):
        return SimpleNamespace(send=send, close=lambda: None)

    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=1))
    await first_sync.watch_first_sync(SimpleNamespace(to_node=to_node), "a:1", None)
    assert "its disk has no space" in caplog.text
    assert not replies


def test_a_store_that_an_older_release_runs_without_terms_has_two_ways_out():
    ended = group(replace(STAMP, enabled=False)).nodes.values()
    released = group_of([replace(node, config={"masteruser": ""}) for node in ended], (), None)
    said = problem(OBSERVER, released, Choice("a:1"))
    assert "`ddq terms enable` with ddq 0.10.0, or stop all data nodes" in said


def test_an_operator_is_told_to_wait_for_a_node_that_loads_its_data():
    alone = group_of([group(STAMP).nodes["b:1"]], (), None)
    assert "Start a:1." in problem(OBSERVER, replace(alone, loading=["c:1"]), Choice("a:1"))
    said = problem(OBSERVER, replace(alone, loading=["a:1", "c:1"]), Choice("a:1"))
    assert said == "Wait for a:1, c:1 to finish loading the data."
