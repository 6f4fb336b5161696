"""Earlier releases as programs, for upgrades under traffic. They come from the git history."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from chaos.clusters import ClusterError

_ROOT = Path(__file__).resolve().parents[3]

COMMITS = {
    "0.9.0": "81ad0c33",
    "0.8.0": "844f9fa6",
    "0.7.0": "ed49891f",
    "0.6.0": "0d9d3b04",
    "0.5.0": "6a04e9e2",
    "0.4.0": "522d390d",
    "0.3.0": "f39a168",
    "0.1.0": "cdfde70e",
}
FORMATS = {"0.9.0": 5, "0.8.0": 5, "0.7.0": 4, "0.6.0": 4, "0.5.0": 3, "0.4.0": 3, "0.3.0": 2}
"""The releases that an upgrade starts from, with the format of the stores that they create."""

# The packages that it needs are those of this environment, and only ddq itself is its own.
_START = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); import ddq.cli; "
    "print('running', ddq.__file__, flush=True); ddq.cli.main()"
)


def wheel(version: str) -> Path:
    """Return the path of a cached zip of a release's package, which Python imports like a wheel.

    Raises:
        ClusterError: the checkout lacks the release's commit.
    """
    commit = COMMITS[version]
    path = _ROOT / ".tools" / "releases" / f"ddq-{version}-{commit}.zip"
    if path.exists():
        return path
    path.parent.mkdir(parents=True, exist_ok=True)
    # A concurrent run must not import a partial file.
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        partial = Path(folder, path.name)
        command = ["git", "archive", "--format=zip", f"--output={partial}", commit, "ddq"]
        done = subprocess.run(command, cwd=_ROOT, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterError(
                f"cannot read ddq {version} from the git history of {_ROOT} "
                f"({done.stderr.strip()}); run `git fetch --unshallow`, or use a full clone"
            )
        partial.replace(path)
    return path


def released(arguments: Sequence[str], version: str) -> Sequence[str]:
    """Return the command that runs ``ddq ARGUMENTS`` of a release.

    Its first line names the zip, since the code after a release still has that version number.
    """
    return [sys.executable, "-P", "-c", _START, str(wheel(version)), *arguments]


__all__ = ["COMMITS", "FORMATS", "released", "wheel"]
