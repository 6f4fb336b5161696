"""No test sees the variables of a CI runner or a terminal."""

import os
import subprocess
import sys

import pytest

from tools.repo import ROOT

NAMES = (
    *("GITHUB_ACTIONS", "GITHUB_STEP_SUMMARY", "GITHUB_OUTPUT", "GH_TOKEN", "RUNNER_TEMP", "CI"),
    *("FORCE_COLOR", "NO_COLOR", "PY_COLORS", "PYTHON_COLORS", "TTY_COMPATIBLE", "COLORTERM"),
    *("TERM", "COLUMNS", "LINES", "TERMINAL_WIDTH"),
)


@pytest.mark.slow
def test_the_variables_are_gone_before_a_conftest_is_imported(tmp_path):
    (tmp_path / "conftest.py").write_text(f"import os\nassert not os.environ.keys() & {NAMES}")
    (tmp_path / "test_it.py").write_text("import os\ndef test_it(): assert os.environ['CITY']")
    command = [sys.executable, "-m", "pytest", "-pno:cacheprovider", "-c", "pyproject.toml"]
    env = os.environ | dict.fromkeys((*NAMES, "CITY"), "1")
    subprocess.run([*command, f"--confcutdir={tmp_path}", tmp_path], cwd=ROOT, env=env, check=True)
