"""Reads a memory limit from the command line, and measures the memory of this process."""

from __future__ import annotations

import contextlib
import mmap
import os
import sys

import typer

from ddq.sizes import parse_size

_LIMIT_MIN_BYTES = 10**7
"""Less than any worker needs. A smaller number was probably meant as KiB, as in Celery."""


def parse_memory_limit(text: str) -> int:
    """Return the bytes of a size such as 500MB or 1.5GiB."""
    with contextlib.suppress(ValueError):
        if (size_bytes := parse_size(text)) >= _LIMIT_MIN_BYTES:
            return size_bytes
    raise typer.BadParameter(f"{text!r} is not a size of at least 10MB, such as 500MB or 1.5GiB")


def resident_bytes() -> int:
    """Return the resident memory of this process, or its peak on a system without /proc."""
    try:
        descriptor = os.open("/proc/self/statm", os.O_RDONLY)
    except OSError:
        import resource  # noqa: PLC0415 - missing on Windows

        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024
    try:
        return int(os.read(descriptor, 256).split()[1]) * mmap.PAGESIZE
    finally:
        os.close(descriptor)
