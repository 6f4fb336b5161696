"""Opens TLS connections: shares their contexts, and accepts either of a node's names."""

from __future__ import annotations

import hashlib
import ssl
from functools import lru_cache
from pathlib import Path
from typing import Any

import redis.exceptions
from redis.asyncio.connection import SSLConnection

_NAME_MISMATCHES = ("IP address mismatch", "Hostname mismatch")


def share_context(connection: SSLConnection, name: str = "") -> None:
    """Give a connection the context for the current contents of its files.

    A new context loads the system's certificates, which blocks the event loop for 50 ms or more.
    The checks of the store open a connection for each query.

    Args:
        name: the name that the caller makes the context verify, if any.
    """
    files = connection.ca_certs, connection.certfile, connection.keyfile
    system = ssl.get_default_verify_paths()
    identity = (name, system.capath, *map(_digest, (*files, system.cafile)))
    connection.ssl_context = _context(files, identity, check_hostname=connection.check_hostname)


@lru_cache(maxsize=32)
def _context(files: tuple[str | None, ...], _identity: object, *, check_hostname: bool) -> Any:
    ca_file, cert_file, key_file = files
    return SSLConnection(
        ssl_ca_certs=ca_file,
        ssl_certfile=cert_file,
        ssl_keyfile=key_file,
        ssl_check_hostname=check_hostname,
    ).ssl_context


def _digest(path: str | None) -> bytes | None:
    try:
        return hashlib.sha256(Path(path).read_bytes()).digest() if path else None
    except OSError:
        return None  # The connection reports the error when it loads the file.


class AliasedSSLConnection(SSLConnection):
    """An SSLConnection that accepts a certificate for any of several names.

    The certificate of a node that the store announces by IP address may name that address, or only
    the host in the store's URL: some providers issue one certificate for the endpoint, and every
    node presents it. Either name proves that the node belongs to the store in the URL.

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
