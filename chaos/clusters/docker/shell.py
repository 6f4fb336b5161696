"""Runs commands in a host's container through a named pipe in the run's folder.

On a busy machine, `docker exec` needs about a second, which is too slow to time a partition.
"""

from __future__ import annotations

import itertools
import os
import shlex
from pathlib import Path

from chaos.clusters import ClusterError
from chaos.eventually import eventually

_TIMEOUT_S = 60.0
_POLL_S = 0.01
# Each line names a script. Both sides have the pipe open by now, so it needs its name no longer.
_SERVE = """
exec 3<>"$1" && rm "$1" && cd "${1%/*}" || exit
while read -r job <&3; do
    sh "$job" >"$job.output" 2>&1
    echo "$?" >"$job.status"
done
"""


class Shell:
    """Runs scripts, one at a time, in the container that was started with ``command``.

    Args:
        pipe: a new path in a folder that the container has mounted at the same path.
    """

    def __init__(self, pipe: Path) -> None:
        self.command = ["sh", "-c", _SERVE, "sh", str(pipe)]
        self._path = pipe
        self._numbers = itertools.count(1)
        os.mkfifo(pipe, 0o600)
        self._pipe = os.open(pipe, os.O_RDWR)

    async def run(self, script: str, *arguments: str) -> tuple[int, str]:
        """Return a script's exit status and output; raise ClusterError on timeout."""
        name = f"{self._path.name}-{next(self._numbers)}"
        files = job, output, status = [
            self._path.with_name(name + ending) for ending in ("", ".output", ".status")
        ]
        job.write_text(f"set -- {shlex.join(arguments)}\n{script}\n")
        os.write(self._pipe, f"{name}\n".encode())
        ended = await eventually(
            status.read_text,
            _TIMEOUT_S,
            f"{job} did not finish",
            error=ClusterError,
            ignoring=(FileNotFoundError,),
            poll_s=_POLL_S,
        )
        printed = output.read_text(errors="replace")
        for file in files:
            file.unlink()
        return int(ended), printed

    def close(self) -> None:
        """Close the pipe, and remove it if the container has never started."""
        os.close(self._pipe)
        self._path.unlink(missing_ok=True)
