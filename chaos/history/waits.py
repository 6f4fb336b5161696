"""Samples of the CPU waits of a run's processes and of late timers; ``waits.jsonl``."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec

from chaos.history.operations import Value
from chaos.history.reader import decoded_lines

PERIOD_MS = 50
"""The pause between two samples of a process."""


class WaitSample(Value):
    """One process at one moment.

    Attributes:
        at_ms: the machine's wall clock.
        waited_ms: how long the process has been runnable but not running, since its start. For the
            kind ``timer``, the sum of the delays of the probe's own timer.
        ran_ms: how long the process has been running; None if that was not measured.
        name: the harness's name for the process, such as ``api1``; "" if it is unknown.
        spare_cores: in some ``timer`` samples, the number of cores that programs outside the run
            and other virtual machines have left unused since the previous such sample.
        loop_step_ns: in the same samples, the CPU time of one step of a fixed Python loop. It shows
            how fast a core is at that moment.
    """

    at_ms: int
    kind: Literal["scheduler", "server", "store", "driver", "timer"]
    process: str
    waited_ms: int
    ran_ms: int | None = None
    name: str = ""
    spare_cores: float | None = None
    loop_step_ns: int | None = None


_SAMPLE = msgspec.json.Decoder(WaitSample)
_TAIL_BYTES = 4_000_000
"""More than the samples of two minutes."""


def read_waits(path: Path) -> list[WaitSample]:
    """Reads the samples of a run; none if it has no such file, as one in containers.

    Raises:
        BadHistoryError: a line that is not a sample.
    """
    if not path.exists():
        return []
    # What was cut off when the run ended is one sample less.
    return [sample for _, sample in decoded_lines(path, _SAMPLE, [])]


def read_recent_waits(path: Path, since_ms: int) -> list[WaitSample]:
    """Read the samples since a recent time from a file that is still being written.

    The last earlier sample of each process is included, however old: a stall leaves no samples.
    """
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
        # The first and the last line may be incomplete.
        lines = file.read().split(b"\n")[1:-1]
    samples = list(map(_SAMPLE.decode, lines))
    earlier = {(each.kind, each.process): each for each in samples if each.at_ms <= since_ms}
    return [*earlier.values(), *(each for each in samples if each.at_ms > since_ms)]


__all__ = ["WaitSample", "read_recent_waits", "read_waits"]
