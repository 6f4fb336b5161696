"""Plays the Request that is given as JSON. chaos/runner/simulation.py starts this program."""

from __future__ import annotations

import sys
from functools import partial

import msgspec

from chaos.simulation.request import Request
from chaos.simulation.search import search
from ddq.store.runtime.binary import StoreStartError

if __name__ == "__main__":
    request = msgspec.json.decode(sys.argv[1], type=Request)
    try:
        search(request, partial(print, flush=True))
    except BrokenPipeError:
        # The command that reads the output was killed.
        sys.stdout = None
    except (OSError, StoreStartError) as error:
        folders = " and ".join(filter(None, ("TMPDIR", request.folder)))
        sys.exit(f"chaos: {error}; the simulation needs free space and write access in {folders}")
