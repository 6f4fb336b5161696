"""Plays every drill, and prints one ``Result`` per line as JSON; see chaos/runner/drills.py."""

from __future__ import annotations

import logging
import sys

import msgspec

from chaos.drills.registry import play_all

if __name__ == "__main__":
    # Every injected error would be logged.
    logging.disable()
    for result in play_all():
        sys.stdout.buffer.write(msgspec.json.encode(result) + b"\n")
        sys.stdout.flush()
