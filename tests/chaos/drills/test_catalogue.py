"""`make chaos` plays the catalogue of drills, and a loop or a start that fails makes it INVALID."""

import asyncio
import os
import re
import subprocess
import sys

import pytest

from chaos.cli.app import main
from chaos.drills import registry
from chaos.drills.catalogue import DRILL_PAIRS, Event, Loop, Result, StoreError
from chaos.drills.events import play_event
from chaos.drills.wire import command
from chaos.eventually import eventually
from chaos.runner.drills import judge_drills

PAIR = f"{Loop.MASTER_LOOKUP.title} and {StoreError.BROKEN}"


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_ddq_passes_every_drill(capsys):
    status = main(["drills"])
    said = capsys.readouterr().out
    assert status == 0, said
    assert f"{len(DRILL_PAIRS)} of {len(DRILL_PAIRS)} pairs" in said


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_scheduler_that_leaves_a_shard_alone_ends_make_chaos_before_any_run(capsys, monkeypatch):
    monkeypatch.setattr("chaos.runner.campaign.run_one", lambda *_, **__: pytest.fail("a run"))
    assert main(["all", "--cluster=process", "--mutation=shard-left-alone", "--fail-fast"]) == 1
    assert "the scheduler's scan and a broken connection: the loop did not resume" in (
        capsys.readouterr().out
    )


def retrying(attempts_count, pause_s):
    """Return a drill whose loop retries a query this often."""

    async def loop(stage):
        for _ in range(attempts_count):
            _, writer = await asyncio.open_connection(*stage.sentinels[0].address)
            writer.write(b"PING\r\n")
            writer.close()
            await asyncio.sleep(pause_s)

    async def drill(stage):
        stage.wire.fail(command("PING"))
        stage.start(loop(stage))
        await stage.wire.retried()

    return drill


@pytest.mark.parametrize(
    ("attempts_count", "pause_s", "result"),
    [
        (99, 5, Result(PAIR)),
        (99, 15, Result(PAIR, True, "the loop did not resume for 10 s after 1 error(s)")),
        (5, 1, Result(PAIR, True, "the loop did not resume for 10 s after 5 error(s)")),
        (0, 1, Result(PAIR, is_reached=False)),
        (99, 0.005, Result(PAIR, True, "the loop retried every 6.0 ms")),
    ],
    ids=["correct", "slow", "gives up", "never asks", "spins"],
)
def test_a_loop_must_resume_after_each_series(attempts_count, pause_s, result, monkeypatch, engine):
    monkeypatch.setitem(registry.DRILLS, Loop.MASTER_LOOKUP, retrying(attempts_count, pause_s))
    assert registry.play_loop(PAIR, engine) == result


def test_a_crash_names_its_place_in_ddq(monkeypatch, engine):
    monkeypatch.setattr("ddq.store.hints.RECONNECT_MIN_S", None)
    result = registry.play_loop(f"{Loop.HINTS.title} and {StoreError.BROKEN}", engine)
    assert re.search(r"ended with TypeError\(.*\) at .*/ddq/store/hints.py:\d+", result.problem)


def test_hints_that_stay_with_the_old_master_are_found(monkeypatch, engine):
    monkeypatch.setattr("ddq.store.hints.HintFeed._on_change", lambda *_: None)
    result = play_event(f"{Event.PLANNED_FAILOVER.title} and a busy server", engine)
    assert "hints no longer arrive" in result.problem


@pytest.mark.slow
def test_a_stop_leaves_no_files(tmp_path):
    command = [sys.executable, "-m", "chaos", "drills"]
    with subprocess.Popen(command, env=os.environ | {"TMPDIR": str(tmp_path)}) as harness:
        played = eventually(lambda: any(f.read_text() for f in tmp_path.glob("*/*.jsonl")), 100)
        asyncio.run(played)
        harness.terminate()
    assert harness.returncode
    assert list(tmp_path.glob("ddq-drills-*")) == []


NEEDED_COUNT = "pipeline.every_node_sender.EveryNodeSender._needed_count"


@pytest.mark.parametrize(
    ("target", "value", "event", "problem"),
    [
        ("topology.single.CHECK_INTERVAL_S", 20.0, Event.MOVED_ENDPOINT, "no write was confirmed"),
        ("pipeline.safety.UNSAFE_INTERVAL_S", 60.0, Event.UNSAFE_MASTER, "no write was confirmed"),
        ("pipeline.safety.Safety.rejection", lambda *_: "", Event.UNSAFE_REPLICA, "during the"),
        (NEEDED_COUNT, lambda *_: 1, Event.LOST_HOST, "during the event"),
        (NEEDED_COUNT, lambda *_: 1, Event.FAILOVER, "during the event"),
    ],
)
def test_a_wait_that_is_too_short_or_too_long_is_found(
    target, value, event, problem, monkeypatch, engine
):
    pair = f"{event.title} and a busy server"
    assert play_event(pair, engine) == Result(pair)
    monkeypatch.setattr(f"ddq.store.{target}", value)
    assert problem in play_event(pair, engine).problem


ALL = [Result(pair) for pair in DRILL_PAIRS]
FIRST, SECOND = DRILL_PAIRS[:2]


@pytest.mark.parametrize(
    ("results", "failure", "verdict", "lines"),
    [
        (ALL, "", "VALID", []),
        ([Result(FIRST, False), *ALL[1:]], "", "UNKNOWN", [f"not reached: {FIRST}"]),
        (
            [Result(FIRST, False, "a typo"), *ALL[1:]],
            "",
            "UNKNOWN",
            [f"not reached: {FIRST}: a typo"],
        ),
        ([Result(FIRST, True, "it hung"), *ALL[1:]], "", "INVALID", [f"{FIRST}: it hung"]),
        (ALL[:1], "exit status 1", "FAILED", [f"the drills ended at {SECOND}: exit status 1"]),
    ],
)
def test_only_a_whole_catalogue_without_a_problem_is_valid(results, failure, verdict, lines):
    assert judge_drills(DRILL_PAIRS, results, failure) == (verdict, lines)
