"""The tours print their transcripts, and leave no process or file behind."""

import contextlib
import os
import signal
import socket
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


def run_tour(name, folder, setup):
    program = f"from examples.tour import {name} as script\n{setup}\nscript.run(script.tour())"
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=ROOT,
        env=os.environ | {"TMPDIR": str(folder)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "Traceback" not in done.stderr
    assert processes_in(folder) == []
    assert list(folder.glob("ddq-tour-*")) == []
    return done


@pytest.fixture
def deployment():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(0)
        yield listener


def test_make_tour_prints_the_transcripts_and_ignores_a_deployment(tmp_path, deployment):
    address = f"127.0.0.1:{deployment.getsockname()[1]}"
    settings = {"DDQ_ADDRESS": address, "DDQ_STORE": f"redis://{address}"}
    printed = subprocess.check_output(
        # Other tests are using .venv, so make must not rebuild it.
        ["make", "--no-print-directory", "tour", "READY=", f"BIN={Path(sys.executable).parent}"],
        cwd=ROOT,
        env=os.environ | settings | {"TMPDIR": str(tmp_path)},
        text=True,
    )
    with pytest.raises(BlockingIOError):
        deployment.accept()
    transcripts = [(ROOT / f"examples/tour/{name}.txt").read_text() for name in TOURS]
    assert printed.startswith("\n".join(transcripts))
    assert processes_in(tmp_path) == []
    assert list(tmp_path.glob("ddq-tour-*")) == []


@pytest.mark.parametrize("name", TOURS)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_stops_the_servers_and_deletes_their_folders(name, number, tmp_path):
    # The tour signals itself at its first line, so it cannot finish before the signal arrives.
    setup = f"""
import signal
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
script.print = lambda *words: signal.raise_signal({number})
"""
    done = run_tour(name, tmp_path, setup)
    assert done.returncode == 128 + number, done.stderr


@pytest.mark.parametrize("name", TOURS)
def test_a_full_temporary_folder_is_reported(name, tmp_path):
    setup = "import shutil\nshutil.disk_usage = lambda _: type('Usage', (), {'free': 4096})"
    done = run_tour(name, tmp_path, setup)
    assert done.returncode == 1
    assert f"{tmp_path}; free some space, or set TMPDIR" in done.stderr
