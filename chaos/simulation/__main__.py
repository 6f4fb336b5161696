"""Plays the Request that is given as JSON. chaos/runner/simulation.py starts this program."""

from __future__ import annotations

import sys
from functools import partial

import msgspec

from chaos.simulation.request import Request
from chaos.simulation.search import search
from chaos.simulation.store.engine import started_engine

if __name__ == "__main__":
    with started_engine() as engine:
        search(engine, msgspec.json.decode(sys.argv[1], type=Request), partial(print, flush=True))
