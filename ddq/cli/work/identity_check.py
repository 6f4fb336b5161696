"""Ask a server whether it would let a worker with these credentials take tasks."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from ddq.client import Access, AccessError, LeaseRef, SyncClient
from ddq.errors import DdqError, LeaseLost, NotFound, PermissionDenied, Unauthenticated

TIMEOUT_S = 5.0


def is_rejected(address: str, access: Access, topics: Sequence[str]) -> bool:
    """Return whether the credentials cannot work. An outage is left for the worker to report."""
    try:
        with SyncClient(address, access=access, timeout_s=TIMEOUT_S) as client:
            client.run(client.client.connect())
            for topic in topics:
                # This needs a worker's scope, and changes nothing, since no lease has this token.
                with contextlib.suppress(LeaseLost, NotFound):
                    client.extend(LeaseRef(topic, "ddq-identity-check", bytes(16)))
    except (AccessError, PermissionDenied, Unauthenticated):
        return True
    except DdqError:
        return False
    return False
