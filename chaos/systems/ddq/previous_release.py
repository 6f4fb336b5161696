"""The last release as a program, for an upgrade under traffic. It comes from the git history."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from chaos.clusters import ClusterError

_ROOT = Path(__file__).resolve().parents[3]

VERSION = "0.10.0"
COMMIT = "94c2b78b"

# The packages that it needs are those of this environment, and only ddq itself is its own.
_START = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); import ddq.cli; "
    "print('running', ddq.__file__, flush=True); ddq.cli.main()"
)


def wheel() -> Path:
    """Return the path of a cached zip of the release's package, which Python imports like a wheel.

    Raises:
        ClusterError: the checkout lacks the release's commit.
    """
    path = _ROOT / ".tools" / "releases" / f"ddq-{VERSION}-{COMMIT}.zip"
    if path.exists():
        return path
    path.parent.mkdir(parents=True, exist_ok=True)
    # A concurrent run must not import a partial file.
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        partial = Path(folder, path.name)
        command = ["git", "archive", "--format=zip", f"--output={partial}", COMMIT, "ddq"]
        done = subprocess.run(command, cwd=_ROOT, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterError(
                f"cannot read ddq {VERSION} from the git history of {_ROOT} "
                f"({done.stderr.strip()}); run `git fetch --unshallow`, or use a full clone"
            )
        partial.replace(path)
    return path


def released() -> Sequence[str]:
    """Return the command that runs the release's ``ddq``, without arguments.

    Its first line names the zip, since the code after a release still has that version number.
    """
    return [sys.executable, "-P", "-c", _START, str(wheel())]


__all__ = ["COMMIT", "VERSION", "released", "wheel"]
