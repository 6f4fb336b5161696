"""Importing ddq leaves the process alone, and loads no more than it needs."""

import subprocess
import sys

import pytest


@pytest.mark.slow
def test_importing_the_library_does_not_change_the_environment():
    program = (
        "import os; before = dict(os.environ);"
        "import ddq.client, ddq.worker, ddq.server, ddq.store.jobstore;"
        "print(os.environ.items() - before.items())"
    )
    assert subprocess.check_output([sys.executable, "-c", program], env={}, text=True) == "set()\n"


@pytest.mark.slow
def test_the_supervisor_does_not_import_metrics():
    program = (
        "import sys, ddq.processes.supervisor;"
        "print({'prometheus_client', 'ddq.telemetry.metrics'} & {*sys.modules})"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"
