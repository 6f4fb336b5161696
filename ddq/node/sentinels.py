"""How to reach the Sentinels."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from ddq.node.local.tls import Identity


@dataclass(frozen=True, slots=True)
class Sentinels:
    """The Sentinels' addresses and credentials.

    Attributes:
        addresses: the (host, port) of every Sentinel, including those that are down.
        master_name: the name under which they monitor the master.
        tls: whether they use TLS. ``ca_file`` is trusted in addition to the system's CAs.
        identity: the client certificate, for Sentinels that require it.
    """

    addresses: Sequence[tuple[str, int]]
    master_name: str
    username: str | None = None
    password: str | None = field(default=None, repr=False)
    tls: bool = False
    ca_file: str | None = None
    identity: Identity | None = None
