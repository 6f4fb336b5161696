"""A pytest plugin that is copied beside the old tests, and writes their results to results.json."""

import json
from pathlib import Path

import pytest

import ddq

FOLDER = Path(__file__).resolve().parent
results: dict[str, bool] = {}


def pytest_sessionstart() -> None:
    if Path(ddq.__file__).resolve().parent != FOLDER / "ddq":
        raise pytest.UsageError(f"the old tests import {ddq.__file__}, not the copy in {FOLDER}")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if only := set(json.loads((FOLDER / "only.json").read_text())):
        items[:] = [
            item for item in items if "::".join(item.nodeid.split("[")[0].split("::")[:2]) in only
        ]


def pytest_collectreport(report: pytest.CollectReport) -> None:
    if not report.passed:
        results[report.nodeid] = False


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    results[report.nodeid] = results.get(report.nodeid, True) and report.passed


def pytest_terminal_summary(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        (FOLDER / "results.json").write_text(json.dumps(results))
