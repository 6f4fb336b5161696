"""Checks that this ddq knows the store's format. A server's start checks that in a script."""

from __future__ import annotations

import asyncio

from ddq.errors import StoreUnreachable
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.queries import query
from ddq.store.schema.keys import TOPICS_CONFIRMED
from ddq.store.schema.records import FORMAT
from ddq.store.topology import Topology


async def examine_format(topology: Topology, timeout_s: float) -> list[Finding]:
    """Report a store of a newer format."""
    deadline_s = asyncio.get_running_loop().time() + timeout_s
    try:
        master = await topology.node_of(TOPICS_CONFIRMED, deadline_s)
        found = await query(topology, master, ("HGET", TOPICS_CONFIRMED, "format"), deadline_s)
    except StoreUnreachable:
        return []  # The other checks report unreachable nodes.
    if not (isinstance(found, bytes) and found.isdigit() and int(found) > FORMAT):
        return []
    why = f"this ddq knows formats up to {FORMAT}, so its servers do not start"
    return [Finding(str(master), f"the store has format {int(found)}", why, "use a newer ddq")]
