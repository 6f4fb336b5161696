"""The wheel, and the oldest Python that it allows. Old libraries do not run on a new Python."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.celery_apps.packages import CONDA_INSTALL
from tools.repo import ROOT

UV = Path(sys.executable).with_name("uv")
CLAIMED = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text())


def run(*command, status=0, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def install(python, *arguments):
    run(UV, "pip", "install", "--python", python, *arguments)


@pytest.fixture(scope="session")
def wheel(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dist")
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder]
    run(*build, cwd=ROOT)
    return next(folder.glob("*.whl"))


@pytest.fixture(scope="session")
def oldest_python(tmp_path_factory):
    folder = tmp_path_factory.mktemp("conda")
    run(*CONDA_INSTALL, folder, f"python={CLAIMED[0]}")
    return folder / "bin/python"


@pytest.fixture(scope="session")
def locked_python(oldest_python, wheel, tmp_path_factory):
    """The oldest Python with the wheel and the locked packages. Tests must not install into it."""
    folder = tmp_path_factory.mktemp("locked")
    run(UV, "venv", "--python", oldest_python, folder)
    install(folder / "bin/python", "-r", ROOT / "requirements.lock")
    install(folder / "bin/python", "--no-deps", wheel)
    return folder / "bin/python"
