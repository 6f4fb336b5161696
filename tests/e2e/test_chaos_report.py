"""A run's report in a real browser: it shows its verdict, and the first anomaly opens its task.

Needs Chromium and its driver: on Debian, ``apt install chromium chromium-driver``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

import pytest

from chaos.checker.judge import judge
from chaos.cli.app import main
from chaos.history.notes import LeaderNote
from chaos.history.synthetic import SyntheticHistory, write_run
from chaos.report.page import write_report
from models.promises import PROMISES
from tests.chaos.checker.test_promises import cancelled, g4_delivered, once
from tests.chaos.report.test_report import with_a_fault_left_in_place
from tests.chaos.report.test_rounds import ROUNDS
from tests.support.browser import Browser, browsing


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with browsing() as opened:
        yield opened


def report(folder: Path, history: SyntheticHistory) -> tuple[Path, int]:
    run = write_run(folder, history)
    status = main(["check", str(folder)])
    return run.report, status


def test_a_valid_run(browser: Browser, tmp_path: Path) -> None:
    page, status = report(tmp_path, once())
    assert status == 0
    browser.open(page)
    assert browser.texts("h1") == ["VALID\nEvery promise was kept"]
    assert len(browser.texts("#promises tbody tr")) == len(PROMISES)
    assert browser.find("#charts svg polygon")
    assert browser.texts(".anomaly") == []
    assert browser.find("#rounds[hidden]")
    assert "0.000 s" not in browser.texts(".tile b")
    assert "commit not recorded" in browser.texts("#subtitle")[0]
    assert browser.errors() == []
    assert browser.resources() == []


def test_the_charts_explain_a_run_with_a_fault(browser: Browser, tmp_path: Path) -> None:
    history = with_a_fault_left_in_place()
    for process, count in [("s1", 8), ("s1", 4), ("s1", 0), ("s2", 8)]:
        history.note(process, "leader", LeaderNote(f"{count} shards", leads=bool(count)))
        history.wait(1)
    browser.open(report(tmp_path, history)[0])
    assert {"1\nfailover", "1\nfault"} <= set(browser.texts(".tile"))
    assert "nothing judged" in browser.texts("#promises .pill")
    lateness = '[aria-label^="Lateness"]'
    drawn = [
        len(browser.find(f"{lateness} .{kind}")) for kind in ("fault", "stays", "step", "late")
    ]
    assert drawn == [1, 1, 2, 1]
    assert any("limit: 250 ms" in legend for legend in browser.texts(".legend"))
    heights = browser.run(
        "return [...document.querySelectorAll('.leads')].map((bar) => bar.height.baseVal.value)"
    )
    assert [height / heights[0] for height in heights] == [1, 0.5, 1]
    assert len(browser.find(".takeover")) == 2
    assert browser.errors() == []


def test_the_first_anomaly_opens_its_task(browser: Browser, tmp_path: Path) -> None:
    history = cancelled()
    g4_delivered(history)
    for event in history.events:
        for part in (event.get("request", {}), *event.get("reply", {}).get("leases", [])):
            if "id" in part:
                part["id"] = "</script><b>a"
    for entry in history.journal:
        entry["id"] = "</script><b>a"
    page, status = report(tmp_path, history)
    assert status == 1
    browser.open(page)
    (verdict,) = browser.texts("h1")
    assert verdict.startswith("INVALID\nBroken: ")
    assert "G4 cancel is final" in verdict
    assert browser.texts("main > section")[0].startswith("Anomalies")
    assert browser.texts("#subtitle")[0].startswith("lost or wrong: ")
    assert browser.texts("#timeline li") == []
    browser.click(browser.find(".anomaly")[0])
    assert browser.texts("#timeline h3") == ["Task work/</script><b>a"]
    steps = browser.texts("#timeline li")
    assert any("enqueue" in step for step in steps)
    witnesses = browser.texts("#timeline li.witness")
    assert [word for step in witnesses for word in ("cancel", "retrieve") if word in step] == [
        "cancel", "retrieve",
    ]  # fmt: skip
    browser.click(browser.find("#timeline li.witness summary")[0])
    assert "revision" in browser.texts("#timeline li.witness pre")[0]
    assert browser.errors() == []


@pytest.mark.parametrize("width", [360, 1280])
def test_a_storm_shows_its_rounds_lanes_versions_and_logs(
    browser: Browser, tmp_path: Path, width: int
) -> None:
    run = write_run(tmp_path, with_a_fault_left_in_place())
    events = [json.loads(line) for line in run.history.read_text().splitlines()]
    events[0]["reply"] |= {"commit": "0123abcd", "store": "Redis 7.0.15"}
    run.history.write_text("".join(f"{json.dumps(event)}\n" for event in events))
    judgement = judge(run)
    judgement.results.rounds = ROUNDS
    (log := tmp_path / "store/d#1.log").parent.mkdir()
    log.write_text("started")
    write_report(run, judgement)
    screen = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": False}
    browser.devtools("Emulation.setDeviceMetricsOverride", **screen)
    browser.open(run.report)
    assert "commit 0123abcd · Redis 7.0.15" in browser.texts("#subtitle")[0]
    assert browser.texts("#rounds .pill") == ["recovered", "late", "not judged"]
    assert browser.texts("#rounds td.n")[:3] == ["no stall", "0.5 s", "9.0 s"]
    assert browser.texts("#rounds .over") == ["never"]
    assert browser.texts("#rounds .why") == ["limit postponed by <0.1 s: TILT"]
    assert len(browser.find("#lanes .round")) == 3
    lanes = browser.run("return [...document.querySelectorAll('.lane')].map((e) => e.textContent)")
    assert lanes == ["harness: repair", "harness: restart", "kill master"]
    assert unquote(browser.run("return [...document.links].pop().pathname")) == str(log)
    assert browser.run("return document.documentElement.scrollWidth") <= width
    assert browser.run("return document.querySelector('.lane').getBoundingClientRect().height") > 10
    assert browser.errors() == []
