"""Earlier releases as programs, for upgrades under traffic.

Their wheels are kept in ``chaos/systems/ddq/releases``, since an upgrade has to be tried where
neither a package index nor the history of the repository is at hand.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

FORMATS = {"0.6.0": 4, "0.5.0": 3, "0.4.0": 3, "0.3.0": 2}
"""The releases that an upgrade starts from, with the format of the stores that they create."""

# The packages that it needs are those of this environment, and only ddq itself is its own.
_START = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); import ddq.cli; "
    "print('running', ddq.__file__, flush=True); ddq.cli.main()"
)


def wheel(version: str) -> Path:
    """Return the path of a release's wheel."""
    return Path(__file__).parent / "releases" / f"ddq-{version}-py3-none-any.whl"


def released(arguments: Sequence[str], version: str) -> Sequence[str]:
    """Return the command that runs ``ddq ARGUMENTS`` of a release.

    Its first line names the wheel, since the code after a release still has that version number.
    """
    return [sys.executable, "-P", "-c", _START, str(wheel(version)), *arguments]


__all__ = ["FORMATS", "released", "wheel"]
