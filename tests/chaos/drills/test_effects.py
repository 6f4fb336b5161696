"""Every drill fails if its loop sends the request again, and the request achieves nothing."""

from unittest.mock import AsyncMock, Mock

import pytest

from chaos.drills import servers
from chaos.drills.catalogue import Loop, StoreError
from chaos.drills.registry import play_loop
from chaos.drills.stage import script
from ddq.node.decision import Follow
from ddq.node.local.hidden import HiddenServer
from ddq.store.schema.keys import WORKERS
from ddq.store.schema.scripts import default_scripts

EMPTIED_SCRIPTS = [
    (Loop.HEARTBEAT, "heartbeat"),
    (Loop.CHAIN_START, "heartbeat"),
    (Loop.HELD_REPLY, "heartbeat"),
    (Loop.CHAIN_KEEPER, "heartbeat"),
    (Loop.CHAIN_TOPICS, "heartbeat"),
    (Loop.WORKER_REPORTS, WORKERS),
    (Loop.REGISTRY, "promote"),
    (Loop.TOPIC_LOOKUP, "promote"),
    (Loop.SCAN, "promote"),
    (Loop.LEADERSHIP, "acquire"),
    (Loop.TAKEOVER, "promote"),
    (Loop.PROMOTION, "promote"),
    (Loop.RESCAN, "promote"),
    (Loop.REAPING, "reap"),
    (Loop.EXPIRY, "expire_tasks"),
    (Loop.CLEANUP, "collect"),
]
NOTHING, ASYNC_NOTHING = Mock(return_value=None), AsyncMock(return_value=None)
EMPTIED_ACTIONS = [
    (Loop.HEARTBEAT, "store.timing_rule.Chain.hear", NOTHING),
    (Loop.CHAIN_START, "store.timing_rule.Chain.hear", NOTHING),
    (Loop.ELECTIONS, "store.timing_rule.Chain.hear", NOTHING),
    (Loop.MASTER_LOOKUP, "store.topology.SentinelTopology._master", property(NOTHING, NOTHING)),
    (Loop.MASTER_PROBE, "store.topology.SentinelTopology._master", property(NOTHING, NOTHING)),
    (Loop.SENTINEL_EVENTS, "store.topology.SentinelTopology._on_switch", NOTHING),
    (Loop.HINTS, "store.hints.parse_hint", NOTHING),
    (Loop.STANDBY_HINTS, "store.hints._Copies.is_copy", lambda _self, _message, side: side < 0),
    (Loop.HEALTH, "telemetry.health.Health.report", NOTHING),
    (Loop.REPLICA_CHECK, "telemetry.metrics.Gauge.set", NOTHING),
    (Loop.SENTINEL_CHECK, "telemetry.metrics.Gauge.set", NOTHING),
    (Loop.SETTINGS_CHECK, "telemetry.health.Health.report", NOTHING),
    (Loop.ENDPOINT, "store.topology.endpoint.Destination.replaces", NOTHING),
    (Loop.SLOTS, "store.topology.ClusterTopology._adopt", NOTHING),
    (Loop.LINKS, "store.hints.HintFeed._deliver", NOTHING),
    (Loop.ANNOUNCEMENT, "node.peers.introduce", ASYNC_NOTHING),
    (Loop.NODE_LOOKUP, "node.without_terms.startup.Startup._follow_if_safe", ASYNC_NOTHING),
    (Loop.NODE_QUERY, "node.without_terms.startup.Startup._follow_if_safe", ASYNC_NOTHING),
    (
        Loop.NODE_COMPARISON,
        "node.without_terms.startup.objection_to_master",
        Mock(return_value="it objects"),
    ),
    (Loop.OWN_STATE, "node.local.hidden.HiddenServer.follow", ASYNC_NOTHING),
    (Loop.OWN_SETTINGS, "node.local.hidden.HiddenServer.follow", ASYNC_NOTHING),
    (Loop.OWN_DATA, "node.local.hidden.HiddenServer.follow", ASYNC_NOTHING),
    (Loop.SYNCHRONIZATION, "node.without_terms.startup.has_synchronized", NOTHING),
    (Loop.WORKER_COUNT, "scheduler.worker_gauges.WorkerGauges._show", NOTHING),
]
BACKLOGS = [Loop.MANY_TASKS, Loop.LARGE_TASKS]
MISDIRECTED = [Loop.ROLE_WAIT, Loop.FOLLOWING]


class Forgetful:
    """A store that undoes the writes of one script, whose reply still reports success."""

    def __init__(self, store, name):
        self._store = store
        self._matches = (lambda sent: name.encode() in sent) if name == WORKERS else script(name)

    def execute_command(self, verb, *words):
        if not self._matches((verb.encode(), *words)):
            return self._store.execute_command(verb, *words)
        before = {key: self._store.dump(key) for key in self._store.scan_iter()}
        reply = self._store.execute_command(verb, *words)
        self._store.flushdb()
        for key, value in before.items():
            self._store.restore(key, 0, value)
        return reply

    def __getattr__(self, name):
        return getattr(self._store, name)


@pytest.fixture
def store(store_server):
    for each in default_scripts().values():
        store_server.sync.script_load(each.source)
    return store_server.sync


def assert_fails(loop, store):
    error = StoreError.OOM if StoreError.OOM in loop.errors else StoreError.BROKEN
    result = play_loop(f"{loop.title} and {error}", store)
    assert result.is_reached, result
    assert "had no effect" in result.problem or "AssertionError" in result.problem, result


def test_every_loop_has_a_case():
    assert {row[0] for row in (*EMPTIED_SCRIPTS, *EMPTIED_ACTIONS)} | {
        *MISDIRECTED,
        *BACKLOGS,
    } == set(Loop)


@pytest.mark.parametrize(("loop", "name"), EMPTIED_SCRIPTS)
def test_a_script_that_changes_nothing_is_found(loop, name, store, monkeypatch):
    monkeypatch.setattr("chaos.drills.stage._FUTILE_COMMANDS_COUNT", 300)
    assert_fails(loop, Forgetful(store, name))


@pytest.mark.parametrize(("loop", "target", "empty"), EMPTIED_ACTIONS)
def test_a_loop_that_does_not_act_on_a_reply_is_found(loop, target, empty, store, monkeypatch):
    monkeypatch.setattr(f"ddq.{target}", empty, raising=not isinstance(empty, property))
    assert_fails(loop, store)


@pytest.mark.parametrize("loop", MISDIRECTED)
def test_a_node_that_follows_the_wrong_master_is_found(loop, store, monkeypatch):
    wrong, follow = str(servers.DATA[1]), HiddenServer.follow
    monkeypatch.setattr(HiddenServer, "follow", lambda server, _: follow(server, wrong))
    monkeypatch.setattr("ddq.node.run.decide", lambda *_, **__: Follow(wrong))
    assert_fails(loop, store)


@pytest.mark.parametrize("loop", BACKLOGS)
def test_a_scheduler_that_sleeps_after_its_first_batch_is_found(loop, store):
    source = default_scripts()["promote"].source
    sleepy = store.script_load(source.replace("taken = taken + 1", "taken = 1000"))

    class Sleepy(Forgetful):
        def execute_command(self, verb, *words):
            if self._matches((verb.encode(), *words)):
                verb, words = "EVALSHA", (sleepy, *words[1:])
            return self._store.execute_command(verb, *words)

    assert_fails(loop, Sleepy(store, "promote"))
