"""Every drill fails if its loop sends the request again, and the request achieves nothing."""

import pytest

from chaos.drills.catalogue import Loop, StoreError
from chaos.drills.registry import play_loop
from chaos.simulation.store.engine import script_of
from ddq.store.schema.keys import WORKERS
from ddq.store.schema.scripts import default_scripts

EMPTIED_SCRIPTS = [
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


def nothing(*_):
    """Do nothing. A mock would keep its arguments, and with them their open connections."""


EMPTIED_ACTIONS = [
    (Loop.MASTER_LOOKUP, "store.topology.SentinelTopology._master", property(nothing, nothing)),
    (Loop.MASTER_PROBE, "store.topology.SentinelTopology._master", property(nothing, nothing)),
    (Loop.SENTINEL_EVENTS, "store.topology.SentinelTopology._on_switch", nothing),
    (Loop.HINTS, "store.hints.parse_hint", nothing),
    (Loop.STANDBY_HINTS, "store.hints._Copies.is_copy", lambda _self, _message, side: side < 0),
    (Loop.HEALTH, "telemetry.health.Health.report", nothing),
    (Loop.REPLICA_CHECK, "telemetry.metrics.Gauge.set", nothing),
    (Loop.REPLICA_SETTINGS, "store.pipeline.safety.Safety._record", nothing),
    (Loop.SENTINEL_CHECK, "telemetry.metrics.Gauge.set", nothing),
    (Loop.SETTINGS_CHECK, "telemetry.health.Health.report", nothing),
    (Loop.ENDPOINT, "store.topology.single.Destination.replaces", nothing),
    (Loop.SLOTS, "store.topology.ClusterTopology._adopt", nothing),
    (Loop.LINKS, "store.hints.HintFeed._deliver", nothing),
    (Loop.WORKER_COUNT, "scheduler.worker_gauges.WorkerGauges._show", nothing),
]
BACKLOGS = [Loop.MANY_TASKS, Loop.LARGE_TASKS]


def assert_fails(loop, engine):
    error = StoreError.OOM if StoreError.OOM in loop.errors else StoreError.BROKEN
    result = play_loop(f"{loop.title} and {error}", engine)
    assert result.is_reached, result
    assert "had no effect" in result.problem or "AssertionError" in result.problem, result


def test_every_loop_has_a_case():
    assert {row[0] for row in (*EMPTIED_SCRIPTS, *EMPTIED_ACTIONS)} | {
        *BACKLOGS,
    } == set(Loop)


@pytest.mark.parametrize(("loop", "name"), EMPTIED_SCRIPTS)
def test_a_script_that_changes_nothing_is_found(loop, name, engine, monkeypatch):
    run, digest = engine.run, name == WORKERS or default_scripts()[name].sha1

    def forgetful(data, script, words, *rest):
        """Undo the writes of the script, whose reply still reports success."""
        reply, after = run(data, script, words, *rest)
        return reply, data if script.digest == digest or words[1:2] == (name,) else after

    monkeypatch.setattr(engine, "run", forgetful)
    monkeypatch.setattr("chaos.drills.stage._FUTILE_COMMANDS_COUNT", 300)
    assert_fails(loop, engine)


@pytest.mark.parametrize(("loop", "target", "empty"), EMPTIED_ACTIONS)
def test_a_loop_that_does_not_act_on_a_reply_is_found(loop, target, empty, engine, monkeypatch):
    monkeypatch.setattr(f"ddq.{target}", empty, raising=not isinstance(empty, property))
    assert_fails(loop, engine)


@pytest.mark.parametrize("loop", BACKLOGS)
def test_a_scheduler_that_sleeps_after_its_first_batch_is_found(loop, engine, monkeypatch):
    run, promote = engine.run, default_scripts()["promote"]
    sleepy = script_of(promote.source.replace("taken = taken + 1", "taken = 1000"))

    def replacing(data, script, *rest):
        return run(data, sleepy if script.digest == promote.sha1 else script, *rest)

    monkeypatch.setattr(engine, "run", replacing)
    assert_fails(loop, engine)
