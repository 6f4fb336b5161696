"""The tours print their transcripts, and leave no process or file behind."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tools.repo import ROOT

pytestmark = pytest.mark.slow
TOURS = ("one_task", "one_failover")


def processes_in(folder):
    found = []
    for link in Path("/proc").glob("[0-9]*/cwd"):
        with contextlib.suppress(OSError):
            if link.readlink().is_relative_to(folder):
                found.append(link.parent.name)
    return found


def test_make_tour_prints_the_transcripts(tmp_path):
    printed = subprocess.check_output(
        # Other tests are using .venv, so make must not rebuild it.
        ["make", "--no-print-directory", "tour", "READY=", f"BIN={Path(sys.executable).parent}"],
        cwd=ROOT,
        env=os.environ | {"TMPDIR": str(tmp_path)},
        text=True,
    )
    transcripts = [(ROOT / f"examples/tour/{name}.txt").read_text() for name in TOURS]
    assert printed.startswith("\n".join(transcripts))
    assert processes_in(tmp_path) == []
    assert list(tmp_path.glob("ddq-tour-*")) == []


@pytest.mark.parametrize("name", TOURS)
def test_ctrl_c_stops_the_servers_and_deletes_their_folders(name, tmp_path):
    # The tour signals itself at its first line, so it cannot finish before the signal arrives.
    program = f"""
import signal
from examples.tour import {name} as script
signal.signal(signal.SIGINT, signal.default_int_handler)
script.print = lambda *words: signal.raise_signal(signal.SIGINT)
script.run(script.tour())
"""
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=ROOT,
        env=os.environ | {"TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 128 + signal.SIGINT, done.stderr
    assert "Traceback" not in done.stderr
    assert processes_in(tmp_path) == []
    assert list(tmp_path.glob("ddq-tour-*")) == []
