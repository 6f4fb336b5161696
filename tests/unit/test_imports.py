"""Importing ddq leaves the process alone, and old import paths resolve."""

import importlib
import logging
import pickle
import subprocess
import sys

import pytest

from ddq._compat import MODULES, NAMES
from ddq.client import TopicSettings


@pytest.mark.slow
def test_importing_the_library_does_not_change_the_environment():
    program = (
        "import os; before = dict(os.environ);"
        "import ddq.client, ddq.worker, ddq.server, ddq.store.jobstore;"
        "print(os.environ.items() - before.items())"
    )
    assert subprocess.check_output([sys.executable, "-c", program], env={}, text=True) == "set()\n"


def test_an_old_module_is_the_current_one():
    for old, current in MODULES.items():
        module = importlib.import_module(f"ddq.{old}")
        assert module is sys.modules[f"ddq.{current}"]
        assert module.__spec__.name == f"ddq.{current}"


def test_old_names_resolve_and_others_do_not():
    for path, names in NAMES.items():
        module = importlib.import_module(f"ddq.{path}")
        assert [name for name in names if not hasattr(module, name)] == [], path
        with pytest.raises(AttributeError, match="no attribute 'unknown'"):
            _ = module.unknown


@pytest.mark.parametrize("path", ["ddq.cli.signals", "ddq.node.file_modes", "ddq.node.startup"])
def test_a_moved_module_keeps_its_logger(path):
    assert logging.getLogger(path) in vars(importlib.import_module(path)).values()


@pytest.mark.slow
def test_an_old_path_runs_as_a_program():
    assert subprocess.call([sys.executable, "-m", "ddq.node.config"]) == 0


def test_a_pickle_may_name_an_old_path():
    assert pickle.loads(b"cddq.client.values\nTopicSettings\n.") is TopicSettings  # noqa: S301


@pytest.mark.slow
def test_the_supervisor_does_not_import_metrics():
    program = (
        "import sys, ddq.processes.supervisor;"
        "print({'prometheus_client', 'ddq.telemetry.metrics'} & {*sys.modules})"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"
