"""Runs the server and the probes of one version of ddq."""

import contextlib
import dataclasses
import json
import os
import re
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from tools.repo import ROOT

TIMEOUT_S = 180
CLI = "import sys; from ddq.cli import main; sys.exit(main())"


class StepError(Exception):
    """A server or a probe failed."""


@dataclasses.dataclass
class Version:
    name: str
    root: Path
    python: Path

    def options(self):
        """For subprocess: this version's code, and none of the caller's settings."""
        kept = {
            name: value
            for name, value in os.environ.items()
            if name == "DDQ_NATIVE" or not re.match(r"DDQ_|PYTHON|.*_proxy$", name, re.IGNORECASE)
        }
        own = {"PYTHONPATH": str(self.root), "PYTHONDONTWRITEBYTECODE": "1"}
        return {"cwd": self.root, "env": kept | own, "text": True}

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

    def probe(self, name, *arguments, script="probes.py"):
        path = Path(__file__).with_name(script)
        return json.loads(self.run(name, "-P", path, name, given=json.dumps(arguments)))

    def probe_names(self, name, *arguments):
        return self.probe(name, *arguments, script="python_names.py")

    @contextlib.contextmanager
    def serving(self, data):
        """Runs `ddq dev`, and yields its address and the URL of its metrics."""
        log = data.with_suffix(".log")
        command = [self.python, "-c", CLI, "dev", "--data", data, "--sweep-interval-ms", "500"]
        command += ["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"]
        with log.open("w") as out:
            process = subprocess.Popen(command, stdout=out, stderr=out, **self.options())
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while "Ready" not in (said := log.read_text()):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise StepError(f"the {self.name} server did not start: {last_line(said)}")
                time.sleep(0.1)
            yield re.search(r"address +(\S+)", said)[1], re.search(r"metrics +(http\S+)", said)[1]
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
    return Version(commit, folder.resolve(), Path(sys.executable))


def last_line(text):
    return text.strip().rpartition("\n")[2]


def metrics(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as page:
        found = re.findall(r"^# TYPE (ddq_\w+) (\w+)", page.read().decode(), re.MULTILINE)
    return {name: kind for name, kind in found if not name.endswith("_created")}
