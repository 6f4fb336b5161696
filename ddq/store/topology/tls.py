"""TLS connections to nodes that the store announces by IP address.

Such a node's certificate may name its IP address, or only the host in the store's URL: some
providers issue one certificate for the endpoint, and every node presents it. Either name proves
that the node belongs to the store in the URL, so both are accepted.
"""

from __future__ import annotations

import ssl
from typing import Any

import redis.exceptions
from redis.asyncio.connection import SSLConnection

from ddq.store.topology.tls_contexts import share_context

_NAME_MISMATCHES = ("IP address mismatch", "Hostname mismatch")


class AliasedSSLConnection(SSLConnection):
    """An SSLConnection that accepts a certificate for any of several names.

    The ssl module verifies one name per handshake, so the names are tried in turn. Nothing is sent
    before a handshake has succeeded.

    Args:
        names: shared by all connections to the node. The name that worked moves to the front, so
            that later connections need one handshake.
    """

    def __init__(self, names: list[str], **options: Any) -> None:
        super().__init__(**options)
        self._accepted_names = names

    async def connect(self) -> None:
        """Open the connection; raise ConnectionError if the certificate fits none of the names."""
        names, mismatches = self._accepted_names, []
        for name in tuple(names):
            share_context(self, name)
            _verify_as(self.ssl_context.get(), name)
            try:
                await super().connect()  # type: ignore[no-untyped-call]
            except redis.exceptions.ConnectionError as error:
                if not any(words in str(error) for words in _NAME_MISMATCHES):
                    raise
                mismatches.append(error)
            else:
                names.insert(0, names.pop(names.index(name)))
                return
        raise redis.exceptions.ConnectionError(
            f"{mismatches[0]} The certificate must name one of {', '.join(sorted(names))}"
        )


def _verify_as(context: ssl.SSLContext, name: str) -> None:
    """Make a context expect ``name``; redis-py has no option for asyncio's server_hostname."""

    def wrap_bio(incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, **options: Any) -> ssl.SSLObject:
        options["server_hostname"] = name
        return ssl.SSLContext.wrap_bio(context, incoming, outgoing, **options)

    context.wrap_bio = wrap_bio  # type: ignore[method-assign,assignment]
