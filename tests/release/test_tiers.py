"""The division between `make test` and `make test-slow`."""

import os
import re
import shutil
import subprocess
import sys

from tests.tiers import QUICK
from tools.repo import ROOT

SAMPLE = """
import subprocess, sys
import pytest
from ddq.base.child import launched

PYTHON = [sys.executable, "-c", ""]

@pytest.fixture(scope="session")
def shared(): subprocess.run(PYTHON)
@pytest.fixture
def own(): subprocess.run(PYTHON)

def test_shared(shared): pass
def test_other_program(): subprocess.run(launched(["/bin/true", "/bin/ddq"]))
def test_fixture(own): pass
def test_launched(): subprocess.run(launched(PYTHON))
def test_shell(): subprocess.run(f"timeout 60 {sys.executable} -V", shell=True)
def test_sentinel(): subprocess.run(["true", "--sentinel"])
@pytest.mark.parametrize("case", ["a/b"])
def test_direct(case): subprocess.run(PYTHON)
"""


def test_a_quick_test_that_starts_a_process_fails_until_it_is_marked(tmp_path):
    tests = tmp_path / "tests"
    (tests / "a").mkdir(parents=True)
    (tests / "a/test_sample.py").write_text(SAMPLE)
    shutil.copy(ROOT / "tests/tiers.py", tests)

    def run(tier, *slow, long=""):
        (tests / "slow.txt").write_text("\n".join(slow))
        (tests / "long.txt").write_text(long)
        command = [sys.executable, "-m", "pytest", "-p", "tiers", "-rN", "-m", tier]
        env = os.environ | {"PYTHONPATH": str(tests), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        return subprocess.run(
            command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False
        ).stdout

    lines = re.findall(r"add @pytest.mark.slow to (\S+)", run(QUICK))
    names = [line.partition("::test_")[2] for line in lines]
    assert names == ["fixture", "launched", "shell", "sentinel", "direct"]
    marked = re.sub(rf"(?=def test_({'|'.join(names)})\()", "@pytest.mark.slow\n", SAMPLE)
    (tests / "a/test_sample.py").write_text(marked)
    assert "= 2 passed, 5 deselected" in run(QUICK)
    assert "= 7 passed" in run("slow", "tests/a/")
    assert "try `make test-slow`" in run(QUICK, "tests/a")
    long = "tests/a/test_sample.py::test_direct\ntests/a/test_sample.py::test_shared"
    assert "= 2 passed, 5 deselected" in run("slow and long", long=long)
    assert "= 1 passed, 6 deselected" in run(QUICK, long=long)
    (tests / "a/test_sample.py").write_text(marked.replace("mark.slow", "mark.search", 1))
    assert "= 1 passed, 6 deselected" in run("slow and long")
