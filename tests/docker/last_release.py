"""The last release's checkout and image, for upgrades. Run as a program, it builds the image."""

import subprocess
import tempfile
from pathlib import Path

from chaos.systems.ddq.previous_release import COMMIT
from tools.repo import ROOT

TAG = "last-release"
IMAGE = f"ddq:{TAG}"


def check_out(folder: Path) -> Path:
    """Fill an empty folder with the release's files, and return it."""
    archive = subprocess.check_output(["git", "archive", COMMIT], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    return folder


def build(folder: Path) -> Path:
    """Check the release out into an empty folder, build its image, and return the folder."""
    subprocess.run([check_out(folder) / "tools/image.sh", f"ddq={IMAGE}"], check=True)
    return folder


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        build(Path(scratch))
