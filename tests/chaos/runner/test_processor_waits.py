"""The time in which the machine did not run a process is measured, and no lateness of ddq."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Literal

import msgspec
import pytest

from chaos.checker.excuses import calm
from chaos.checker.judge import judge
from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from chaos.faults import Mode
from chaos.history.notes import PhaseNote
from chaos.history.operations import RetrySettings
from chaos.history.reader import BadHistoryError
from chaos.history.run_folder import Run
from chaos.history.synthetic import WALL_MS, SyntheticHistory, write_run
from chaos.history.waits import WaitSample, read_waits
from chaos.plan.plan import RunPlan, save_plan
from chaos.runner.monitors.processor_waits import processor_waits
from tests.chaos.checker.test_operators import OperatedHistory
from tests.chaos.checker.test_promises import broken, g14, judged, ready_for_a_second
from tests.chaos.checker.test_recovery import LIMIT_S, outage

BUSY = "import os\nos.sched_setaffinity(0, {int(os.environ['CPU'])})\nwhile True: pass"


def waited_ms(path, kind):
    return max((each.waited_ms for each in read_waits(path) if each.kind == kind), default=0)


async def test_a_scheduler_that_shares_its_processor_waits_for_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """From a relative folder, as the command line has it."""
    folder = tmp_path / "ddq"
    folder.mkdir()
    monkeypatch.chdir(tmp_path)
    environment = {"CPU": str(min(os.sched_getaffinity(0)))}
    children = [
        await launch(
            [sys.executable, "-c", BUSY, name],
            log=tmp_path / f"{name}.log",
            cwd=folder,
            env=environment,
        )
        for name in ("scheduler", "other")
    ]
    path = Run(Path()).waits
    try:
        async with processor_waits(Path(), path):
            while not waited_ms(path, "scheduler") > 50:  # noqa: ASYNC110 - another process writes it
                await asyncio.sleep(0.05)
    finally:
        for child in children:
            await child.kill()
    assert {(sample.kind, sample.process) for sample in read_waits(path)} == {
        ("scheduler", str(children[0].pid)),
        ("timer", "probe"),
    }
    assert {sample.name for sample in read_waits(path)} == {"scheduler", ""}


async def test_a_stall_of_the_probe_is_recorded_as_a_late_timer(tmp_path, monkeypatch):
    path, probes = Run(tmp_path).waits, []

    async def launch_probe(*arguments, **options):
        probes.append(await launch(*arguments, **options))
        return probes[0]

    monkeypatch.setattr("chaos.runner.monitors.processor_waits.launch", launch_probe)
    async with processor_waits(tmp_path, path):
        await eventually(lambda: read_waits(path), 30.0)
        probes[0].signal(signal.SIGSTOP)
        await eventually(lambda: probes[0].stopped, 30.0)
        before_ms = waited_ms(path, "timer")
        await asyncio.sleep(0.5)
        probes[0].signal(signal.SIGCONT)
        await eventually(lambda: waited_ms(path, "timer") >= before_ms + 400, 5.0)
        await eventually(lambda: any(e.spare_cores is not None for e in read_waits(path)), 30.0)
    assert any(sample.loop_step_ns for sample in read_waits(path))


async def test_a_process_is_found_that_starts_as_one_of_a_container(tmp_path: Path) -> None:
    """It works in the run's folder itself, and is another program at first."""
    path = Run(tmp_path).waits
    idle = [sys.executable, "-c", "import signal; signal.pause()"]
    later = [
        "/bin/sh",
        "-c",
        'until [ -s "$0" ]; do sleep 0.1; done; exec "$@" serve',
        str(path),
        *idle,
    ]
    async with AsyncExitStack() as stack:
        for command in (later, [*idle, "scheduler"]):
            child = await launch(command, log=tmp_path / "idle.log", cwd=tmp_path)
            stack.push_async_callback(child.kill)
        async with processor_waits(tmp_path, path):
            await eventually(lambda: "server" in {each.kind for each in read_waits(path)}, 30.0)


def late_by(late_s: float) -> SyntheticHistory:
    history = SyntheticHistory(policy=RetrySettings(5, 0, 0, 1.0, 0.0))
    history.enqueue("a", delay_ms=1_000)
    history.wait(1 + late_s)
    history.promote()
    history.ack(history.lease())
    return history


Spent = dict[Literal["scheduler", "server", "store"], int]


def write_waits(run: Run, spent: Spent, since_ms: int = 900) -> None:
    """Write samples by which processes waited this long within 1 s, and much longer later."""
    samples = [
        WaitSample(WALL_MS + at_ms, kind, kind, waited_ms)
        for kind, spent_ms in spent.items()
        for at_ms, waited_ms in (
            (0, 70),
            (since_ms, 70),
            (since_ms + 1_000, 70 + spent_ms),
            (9_000, 5_000),
        )
    ]
    run.waits.write_bytes(b"".join(msgspec.json.encode(sample) + b"\n" for sample in samples))


@pytest.mark.parametrize(
    ("scheduler_ms", "store_ms", "late"),
    [(0, 0, True), (100, 100, True), (400, 0, False), (200, 200, True)],
)
def test_time_waited_for_a_processor_does_not_count_as_lateness(
    tmp_path: Path, scheduler_ms: int, store_ms: int, *, late: bool
) -> None:
    history = late_by(0.6)
    run = write_run(tmp_path, history)
    write_waits(run, {"scheduler": scheduler_ms, "server": 800, "store": store_ms})
    assert ("G6" in broken(judged(tmp_path, history))) == late


@pytest.mark.parametrize(
    ("server_ms", "store_ms", "late"),
    [(0, 0, True), (200, 200, True), (700, 0, False), (350, 350, True)],
)
def test_time_waited_for_a_processor_does_not_count_as_a_delivery_that_is_late(
    tmp_path: Path, server_ms: int, store_ms: int, *, late: bool
) -> None:
    history = ready_for_a_second()
    g14(history)
    run = write_run(tmp_path, history)
    write_waits(run, {"scheduler": 800, "server": server_ms, "store": store_ms}, since_ms=50)
    assert ("G14" in broken(judged(tmp_path, history))) == late


@pytest.mark.parametrize(
    ("waits_since_ms", "waited_ms", "expected"),
    [(3_050, 400, set()), (3_050, 100, {"G6"}), (1_000, 900, {"G6"})],
    ids=["after the resume", "too few", "during the pause"],
)
def test_cpu_waits_after_a_resume_add_to_the_pause(tmp_path, waits_since_ms, waited_ms, expected):
    history = OperatedHistory()
    history.enqueue("a", delay_ms=500)
    history.pause()
    history.wait(3.0)
    history.resume()
    history.wait(0.55)
    history.promote()
    history.ack(history.lease())
    write_stall(write_run(tmp_path, history), waits_since_ms, waited_ms)
    assert broken(judged(tmp_path, history)) == expected


def write_stall(run, at_ms, length_ms):
    """Write the timer samples of a machine that stalled once."""
    times_ms = [*range(0, at_ms + 1, 50), *range(at_ms + length_ms + 50, 60_000, 50)]
    samples = [WaitSample(WALL_MS + t, "timer", "probe", length_ms * (t > at_ms)) for t in times_ms]
    run.waits.write_bytes(msgspec.json.Encoder().encode_lines(samples))


@pytest.mark.parametrize(("stall_at_ms", "late"), [(950, False), (50, True), (3_000, True)])
def test_a_stall_excuses_only_the_part_of_a_wait_that_it_covers(tmp_path, stall_at_ms, late):
    history = late_by(0.9)
    write_stall(write_run(tmp_path, history), stall_at_ms, 1_000)
    assert ("G6" in broken(judged(tmp_path, history))) == late


@pytest.mark.parametrize(("stall_ms", "verdict"), [(1_000, "VALID"), (6_000, "UNKNOWN")])
def test_a_machine_that_takes_much_of_the_calm_phase_proves_nothing(tmp_path, stall_ms, verdict):
    history = SyntheticHistory()
    history.note("harness", "phase", PhaseNote(calm.CALM))
    for n in range(55):
        history.wait(0.2)
        history.enqueue(f"t{n}")
        history.promote()
        history.ack(history.lease())
    history.note("harness", "phase", PhaseNote("drain"))
    run = write_run(tmp_path, history)
    write_stall(run, 2_000, stall_ms)
    save_plan(run.schedule, RunPlan("failover", 1, Mode.QUORUM), calm.GATES, [])
    assert judge(run).results.verdict == verdict


@pytest.mark.parametrize(("ran_ms", "late"), [(2, True), (15, False)])
def test_the_waits_of_a_process_that_still_sleeps_excuse_nothing(tmp_path, ran_ms, late):
    history = late_by(0.5)
    samples = [
        WaitSample(WALL_MS + 50 * n, "scheduler", "1", 30 * n, ran_ms * n) for n in range(99)
    ]
    write_run(tmp_path, history).waits.write_bytes(msgspec.json.Encoder().encode_lines(samples))
    assert ("G6" in broken(judged(tmp_path, history))) == late


@pytest.mark.parametrize(
    ("late_s", "stall_ms", "late"), [(0.5, 1_000, True), (0.5, 9_000, False), (3.5, 9_000, True)]
)
def test_on_an_overloaded_machine_brief_waits_excuse_a_little(tmp_path, late_s, stall_ms, late):
    history = with_calm(late_by(late_s))
    run = write_run(tmp_path, history)
    write_stall(run, 5_000, stall_ms)
    kinds = ("scheduler", "store")
    brief = [WaitSample(WALL_MS + 50 * n, of, of, 30 * n, 2 * n) for of in kinds for n in range(99)]
    with run.waits.open("ab") as file:
        file.write(msgspec.json.Encoder().encode_lines(brief))
    assert ("G6" in broken(judged(tmp_path, history))) == late


def with_calm(history):
    history.note("harness", "phase", PhaseNote(calm.CALM))
    history.wait(11)
    history.note("harness", "phase", PhaseNote("drain"))
    return history


@pytest.mark.parametrize(("stall_ms", "late"), [(35_000, True), (50_000, False)])
def test_an_overloaded_machine_is_not_blamed_for_a_slow_recovery(tmp_path, stall_ms, late):
    run = write_run(tmp_path, with_calm(outage(5, 2 * LIMIT_S, task_waits=False)))
    write_stall(run, 1_000, stall_ms)
    assert ("G6" in broken(judge(run).results)) == late


@pytest.mark.parametrize("kept_count", [0, 100])
def test_a_calm_phase_without_samples_proves_nothing(tmp_path, kept_count):
    run = write_run(tmp_path, with_calm(late_by(0)))
    write_stall(run, 0, 0)
    save_plan(run.schedule, RunPlan("failover", 1, Mode.QUORUM), {calm.FREE_SHARE: 0.5}, [])
    assert judge(run).results.verdict == "VALID"
    run.waits.write_text("".join(run.waits.read_text().splitlines(keepends=True)[:kept_count]))
    assert judge(run).results.verdict == "UNKNOWN"


def test_a_history_that_lacks_its_end_is_not_judged_against_the_final_state(tmp_path):
    history = late_by(0)
    history.note("harness", "phase", PhaseNote("load"))
    with pytest.raises(BadHistoryError, match="stops before the end of the run"):
        judge(write_run(tmp_path, history))
    history.note("harness", "phase", PhaseNote("end"))
    assert judge(write_run(tmp_path, history)).results.verdict == "VALID"


async def test_a_node_is_found_however_long_it_waits_and_a_sentinel_is_no_store(tmp_path):
    path, folder = Run(tmp_path).waits, tmp_path / "store"
    folder.mkdir()
    store = 'exec -a store-server /bin/bash -c "sleep 60; :"'
    waiting = f'until [ -s "$0" ]; do sleep 0.1; done; sleep 12; {store}'
    async with AsyncExitStack() as stack:
        node, sentinel = [
            await launch(["/bin/bash", "-c", *words], log=tmp_path / "idle.log", cwd=folder)
            for words in ([waiting, str(path), "node"], [f"{store} --sentinel"])
        ]
        stack.push_async_callback(node.kill)
        stack.push_async_callback(sentinel.kill)
        async with processor_waits(tmp_path, path):
            await eventually(lambda: str(node.pid) in {e.process for e in read_waits(path)}, 50.0)
    assert {each.process for each in read_waits(path) if each.kind == "store"} == {str(node.pid)}
