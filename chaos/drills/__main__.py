"""``FILE PAIR...`` plays these pairs, and writes one ``Result`` per line to the file, as JSON.

chaos/runner/drills.py starts this program, and removes the file's folder.
"""

from __future__ import annotations

import logging
import signal
import sys
from pathlib import Path
from types import FrameType

import msgspec

from chaos.drills.registry import play_all

PAIR_CPU_MAX_S = 60.0
"""A pair needs less than a second. A loop that never yields would stop virtual time for ever."""


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    raise RuntimeError(f"the drill used {PAIR_CPU_MAX_S:g} s of CPU time")


if __name__ == "__main__":
    # Every injected error would be logged.
    logging.disable()
    signal.signal(signal.SIGPROF, _interrupt)
    signal.setitimer(signal.ITIMER_PROF, PAIR_CPU_MAX_S)
    output = Path(sys.argv[1])
    with output.open("wb", buffering=0) as file:
        for result in play_all(sys.argv[2:], output.with_suffix("")):
            file.write(msgspec.json.encode(result) + b"\n")
            signal.setitimer(signal.ITIMER_PROF, PAIR_CPU_MAX_S)
