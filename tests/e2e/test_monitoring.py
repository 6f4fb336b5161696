"""The rules and the dashboard, by Prometheus itself."""

from __future__ import annotations

import subprocess
import time
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml

from ddq.client import SyncClient
from tests.e2e.conftest import TIMEOUT_S, Dev, ddq
from tests.support.prometheus import asked, program, prometheus
from tools.alerts import ALERTS
from tools.dashboard import ROWS, queries
from tools.repo import ROOT

FOLDER = ROOT / "deploy" / "prometheus"
SCRAPE_S = 1
RANGE = "2m"
"""Longer than the test: what happened once remains visible."""
# What a healthy embedded store never has.
EMPTY = {
    "Rejected task operations", "Store errors per second", "Failed RPCs per second",
    "Replica confirmation time", "Held replies",
}  # fmt: skip


def promtool(*arguments: str | Path) -> str:
    ran = subprocess.run(
        [program("promtool"), *map(str, arguments)],
        capture_output=True, text=True, check=False, cwd=FOLDER,
    )  # fmt: skip
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def test_promtool_accepts_the_rules_and_the_example_configuration() -> None:
    assert f"{len(ALERTS)} rules found" in promtool("check", "rules", "ddq.rules.yaml")
    assert "SUCCESS" in promtool("check", "config", "prometheus.yml")


@pytest.mark.timeout(400)
def test_each_alert_fires_when_it_should_and_not_before() -> None:
    assert "SUCCESS" in promtool("test", "rules", "ddq.rules.test.yaml")


def configuration(folder: Path, *targets: str) -> Path:
    """The example in deploy/prometheus, for these targets and a hurry."""
    example = yaml.safe_load((FOLDER / "prometheus.yml").read_text())
    example["global"] = {"scrape_interval": f"{SCRAPE_S}s", "evaluation_interval": "1s"}
    example["rule_files"] = [str(FOLDER / "ddq.rules.yaml")]
    example["scrape_configs"][0]["static_configs"] = [{"targets": list(targets)}]
    file = folder / "prometheus.yml"
    file.write_text(yaml.safe_dump(example))
    return file


def results(url: str, query: str) -> list[Any]:
    """What a query of the dashboard gives now."""
    query = query.replace("$__rate_interval", RANGE).replace("$instance", ".*")
    found = asked(url, "/api/v1/query", query=query)["result"]
    return [each for each in found if each["value"][1] != "NaN"]


@pytest.mark.timeout(180)
def test_a_running_ddq_fills_the_dashboard_and_fires_no_alert(dev: Dev, tmp_path: Path) -> None:
    dev.stop()
    dev.start("--metrics-listen", "127.0.0.1:0", "--sweep-interval-ms", "500")
    with SyncClient(dev.address) as client:
        client.enqueue("mail", key="k", key_limit=1)
        (lease,) = client.retrieve("mail", wait=timedelta(seconds=30))
        client.ack(lease, result=b"kept")
    wanted = {
        query: chart.title
        for row in ROWS.values()
        for chart in row
        for query in chart.queries.values()
        if chart.title not in EMPTY
    }
    with prometheus(configuration(tmp_path, dev.metrics), tmp_path / "db") as url:
        left = set(wanted)
        deadline_s = time.monotonic() + TIMEOUT_S
        while left and time.monotonic() < deadline_s:
            # With a delay: only then does it become ready later, by a scheduler.
            ddq(dev, "enqueue", "mail", "x", "--delay", "10ms")
            ddq(dev, "work", "mail", "--print", "--count", "1", "--raw")
            left = {query for query in left if not results(url, query)}
        assert not left, {wanted[query]: query for query in left}
        for query in queries():
            results(url, query)
        alerts = asked(url, "/api/v1/alerts")["alerts"]
        # One that is only pending may be the load of the machine.
        firing = [each["labels"]["alertname"] for each in alerts if each["state"] == "firing"]
        assert firing == []
