"""Installs an application, with ddq beside it, into an environment of its own under .tools."""

import subprocess
import sys
import tempfile
from pathlib import Path

from tools.repo import ROOT

UV = Path(sys.executable).with_name("uv")
CONDA_INSTALL = [UV, "run", "--quiet", "--isolated", "--no-project", "--with", "py-rattler==0.30.2"]
CONDA_INSTALL += ["python", ROOT / "tools/conda_install.py"]


def install(application, *, conda, beside=(), without=()):
    """Return the environment's folder. Later calls replace only ddq.

    Args:
        application: its requirement, as NAME==VERSION.
        conda: Python, and the programs and libraries that PyPI does not have.
        beside: more requirements.
        without: dependencies that would have to be compiled.
    """
    folder = ROOT / ".tools/celery-apps" / application.replace("==", "-")
    if not (folder / "bin/python").exists():
        subprocess.run([*CONDA_INSTALL, folder, *conda], cwd=ROOT, check=True)
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as excluded:
        print(*without, sep="\n", file=excluded, flush=True)
        command = [UV, "pip", "install", "--quiet", "--python", folder / "bin/python"]
        command += ["--excludes", excluded.name] if without else []
        # One resolution for all, so that a conflict with the application's pins is an error.
        command += ["--reinstall-package", "ddq", ".[celery]", application, "aiosmtpd", *beside]
        subprocess.run(command, cwd=ROOT, check=True)
    return folder
