"""Reads the caller and its server from the name of a history's process.

chaos/workloads/client_pool.py numbers its callers (``p4``, ``w0``) and assigns the servers in turn.
The names of a caller's processes begin with the caller's name. A client that loses its connection
moves to the next server, which the history does not show.
"""

from __future__ import annotations

import re
from functools import cache

SERVERS_COUNT = 3
STEADY, INSPECTOR = "steady", "inspector"
"""The callers with these prefixes move to no other server."""
INSPECTED = "-inspected"
"""The suffix of the inspectors' topic, which has workers only in the calm seconds of a round."""
_CALLER = re.compile(r"[a-z]+(?P<number>\d+)(?P<server>api\d+)?")


@cache
def caller_of(process: str) -> str:
    """Return the producer, worker or operator to which a process belongs."""
    found = _CALLER.match(process)
    return found[0] if found else process.partition(".")[0]


def first_server(process: str) -> str:
    """Return the server to which a process connects first, or "" if that is unknown."""
    found = _CALLER.match(process)
    if found is None:
        return ""
    return found["server"] or f"api{int(found['number']) % SERVERS_COUNT + 1}"


@cache
def only_server(process: str) -> str:
    """Return the server of a caller that moves to no other server; otherwise ""."""
    found = _CALLER.match(process)
    is_pinned = found and process.startswith((STEADY, INSPECTOR)) and not found["server"]
    return first_server(process) if is_pinned else ""


def describe_caller(process: str) -> str:
    """Name a caller and its server for a message: ``w0 (first server: api1)``."""
    caller, server = caller_of(process), first_server(process)
    return f"{caller} (first server: {server})" if server else caller
