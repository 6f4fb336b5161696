"""An anomaly comes with the errors of its calls and the log lines around it, on one clock."""

import asyncio
import json
import time
from datetime import UTC, datetime

from chaos.cli.app import main
from chaos.history.logs import read_logs
from chaos.history.run_folder import Run
from chaos.history.synthetic import WALL_MS, SyntheticHistory
from chaos.runner.monitors.logs import timing_logs
from tests.chaos.checker.test_partial_outages import cancels_of_api2, play_round
from tests.chaos.checker.test_rounds import LIMIT_S
from tests.chaos.report.test_report import page


def stamp(at_ms):
    return datetime.fromtimestamp(at_ms / 1_000, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def write_logs(folder, *lines):
    """Write lines as (true time in seconds, file, text)."""
    with Run(folder).log_times.open("w") as times:
        for at_s, name, text in lines:
            (path := folder / name).parent.mkdir(exist_ok=True)
            with path.open("a") as log:
                print(text, file=log)
            at_ms = WALL_MS + round(1_000 * at_s)
            sizes = {name: path.stat().st_size}
            growth = {"since_ms": at_ms - 50, "until_ms": at_ms + 50, "sizes": sizes}
            print(json.dumps(growth), file=times)


def test_a_line_has_the_time_of_the_run_whatever_its_own_clock_says(tmp_path):
    write_logs(
        tmp_path,
        (1, "ddq/api1.log", f"{stamp(WALL_MS + 1_000)} right"),
        (2, "ddq/api1.log", f"{stamp(WALL_MS + 4_500)} ahead"),
        (3, "ddq/api1.log", f"{stamp(WALL_MS + 500)} behind"),
        (4, "ddq/api1.log", "no time"),
    )
    lines = read_logs(Run(tmp_path), WALL_MS)["ddq/api1.log"]
    assert [line.at_ns // 10**6 for line in lines] == [1_000, 1_950, 2_950, 3_950]


def test_a_run_of_an_earlier_release_has_the_times_of_its_lines(tmp_path):
    (tmp_path / "clients.log").write_bytes(b"none\n%b a \xff\n  b\n" % stamp(WALL_MS + 7).encode())
    lines = read_logs(Run(tmp_path), WALL_MS)["clients.log"]
    assert [line.at_ns for line in lines] == [None, 7 * 10**6, 7 * 10**6]


async def test_the_harness_notes_when_a_log_grows(tmp_path):
    run, log, times_ms = Run(tmp_path), tmp_path / "sync-worker.log", []
    async with timing_logs(run):
        for count in (1, 2):
            times_ms.append(time.time_ns() // 10**6)
            log.write_text("line\n" * count)
            while run.log_times.read_text().count("\n") < count:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
    first, second = (line.at_ns // 10**6 for line in read_logs(run, 0)[log.name])
    assert first <= times_ms[0] < second <= times_ms[1]


def test_the_terminal_and_the_page_show_errors_and_logs_by_time(tmp_path, capsys):
    history = SyntheticHistory()
    play_round(history, cancels_of_api2({0, 4, 8}))
    for event in history.events:
        if event["type"] == "fail":
            event["reply"]["message"] = "the queue is \x1b[31mfull"
    write_logs(
        tmp_path,
        (1, "ddq/api2.log", "WARNING long before"),
        (LIMIT_S - 1, "store/d1.log", "WARNING just before"),
        *((LIMIT_S + 1, "ddq/api1.log", f"INFO routine {n}") for n in range(30)),
        (LIMIT_S, "sync-worker.log", "Traceback (most recent call last):\n  File 1\n    raise"),
        (LIMIT_S, "sync-worker.log", "RuntimeError: this attempt fails on purpose"),
        (LIMIT_S + 2, "ddq/api2.log", "WARNING meanwhile"),
    )
    data = page(tmp_path, history)
    shown = [data["clues"][n] for n in data["anomalies"][0]["clues"]]
    assert [(each["source"], each["text"]) for each in shown if "routine" not in each["text"]] == [
        ("d1", "WARNING just before"),
        ("inspector1", "cancel was rejected: OVERLOADED: the queue is \x1b[31mfull"),
        ("api2", "WARNING meanwhile"),
    ]
    main(["check", str(tmp_path)])
    lines = capsys.readouterr().out.rpartition("errors and log lines around it:\n")[2].splitlines()
    assert len(lines) == 12
    assert lines[0].endswith(f"{LIMIT_S - 1.05:.3f} s d1: WARNING just before")
    assert lines[1].endswith("OVERLOADED: the queue is  [31mfull")
    assert lines[-1].endswith("api2: WARNING meanwhile")
