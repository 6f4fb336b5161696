"""Runs the programs of one version of ddq."""

import contextlib
import dataclasses
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from chaos.clusters.process import fakeclock
from tools.repo import ROOT

TIMEOUT_S = 180
CLI = "import sys; from ddq.cli import main; sys.exit(main())"
READY = re.compile(r"(?:address +|^ddq \S+ on )(127\.0\.0\.1:\d+)[,\n]", re.MULTILINE)
CALL = """
import json, pkgutil, sys
print(json.dumps(pkgutil.resolve_name(sys.argv[1])(*json.load(sys.stdin))))
"""


class StepError(Exception):
    """A program failed."""


@dataclasses.dataclass
class Version:
    name: str
    root: Path
    python: Path = Path(sys.executable)
    environment: dict[str, str] = dataclasses.field(default_factory=dict)

    def at(self, moment):
        """Return this version with a clock that now shows ``moment``, and runs on from there."""
        return dataclasses.replace(self, environment=clock_at(moment))

    def options(self):
        """For subprocess: this version's code, and none of the caller's settings."""
        kept = {
            name: value
            for name, value in os.environ.items()
            if not re.match(r"DDQ_|PYTHON|.*_proxy$", name, re.IGNORECASE)
        }
        own = {"PYTHONPATH": os.pathsep.join([str(self.root), str(ROOT)])}
        return {"cwd": self.root, "env": kept | own | self.environment, "text": True}

    def run(self, what, *arguments, given=""):
        try:
            done = subprocess.run(
                [self.python, *arguments],
                input=given,
                capture_output=True,
                timeout=TIMEOUT_S,
                check=False,
                **self.options(),
            )
        except subprocess.TimeoutExpired:
            raise StepError(f"{what} ({self.name}) took more than {TIMEOUT_S} s") from None
        if done.returncode:
            sys.stderr.write(done.stderr)
            raise StepError(f"{what} ({self.name}): {last_line(done.stderr)}")
        return done.stdout

    def call(self, function, *arguments):
        """Call "MODULE:NAME" of tests.compat with this version. Values travel as JSON."""
        given = json.dumps(arguments, default=str)
        return json.loads(self.run(function, "-c", CALL, f"tests.compat.{function}", given=given))

    @contextlib.contextmanager
    def serving(self, data, *words):
        """Run `ddq dev` on a folder, or else the command ``words``, and yield its address."""
        log = data.with_suffix(".log")
        words = words or ("dev", "--data", data)
        command = [self.python, "-c", CLI, *words, "--listen", "127.0.0.1:0"]
        with log.open("w") as out:
            process = subprocess.Popen(command, stdout=out, stderr=out, **self.options())
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while not (ready := READY.search(said := log.read_text())):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise StepError(f"the {self.name} server did not start: {last_line(said)}")
                time.sleep(0.1)
            yield ready[1]
        finally:
            process.terminate()
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def unpack(commit, folder, *paths):
    """Fill a folder with a commit's files, or with some of them, and return that version."""
    archive = subprocess.run(
        ["git", "archive", commit, *paths], cwd=ROOT, capture_output=True, check=False
    )
    assert archive.returncode == 0, f"{archive.stderr.decode()}Run: git fetch --unshallow"
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    return Version(commit, folder.resolve())


def last_line(text):
    return text.strip().rpartition("\n")[2]


def clock_at(moment):
    """Return the variables that set the wall clock of new processes to a moment."""
    assert not (problem := fakeclock.why_unavailable()), problem
    return {
        "LD_PRELOAD": str(fakeclock.library()),
        "FAKETIME": f"{moment.timestamp() - time.time():+.0f}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        "NO_FAKE_STAT": "1",  # Python compares the times of sources and their bytecode
    }
