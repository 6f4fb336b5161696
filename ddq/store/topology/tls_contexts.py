"""Shares one TLS context among the connections that have the same certificates.

A new context loads the system's certificates, which blocks the event loop for 50 ms or more. The
checks of the store open a connection for each query.
"""

from __future__ import annotations

import hashlib
import ssl
from functools import lru_cache
from pathlib import Path
from typing import Any

from redis.asyncio.connection import SSLConnection


def share_context(connection: SSLConnection, name: str = "") -> None:
    """Give a connection the context for the current contents of its files.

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
