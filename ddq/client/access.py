"""How a client gets in: TLS, its own certificate, and the token that it sends.

The same settings everywhere: the flags of ``ddq``, the environment, and the arguments of Client,
SyncClient and Access.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections import ChainMap
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias

import grpc

from ddq.base.paths import expand_path
from ddq.base.text import SECRET_MAX_KIB, read_pem, read_text
from ddq.client.proxy import is_loopback

Metadata: TypeAlias = tuple[tuple[str, str], ...]
"""As gRPC takes it."""

TOKEN_CHECK_S = 1.0
"""How often a token's file is looked at, at most."""

VARIABLES = {
    "tls": "DDQ_TLS",
    "tls_ca": "DDQ_TLS_CA",
    "tls_cert": "DDQ_TLS_CERT",
    "tls_key": "DDQ_TLS_KEY",
    "token_file": "DDQ_TOKEN_FILE",
    "token": "DDQ_TOKEN",
    "plain_token": "DDQ_PLAIN_TOKEN",
}
"""The environment variable of each setting."""

_TRUE, _FALSE = frozenset({"1", "true", "yes", "on"}), frozenset({"", "0", "false", "no", "off"})


class _Environ(ChainMap[str, str]):
    """A live view of os.environ for a default value, which help() prints without its secrets."""

    def __repr__(self) -> str:
        return "os.environ"


_ENVIRON = _Environ(os.environ)


class AccessError(ValueError):
    """The TLS or token settings are invalid. The message says why, and how to fix them."""


@dataclass(frozen=True, slots=True)
class Access:
    """TLS and token settings of a client. The default is plaintext with no token.

    The TLS files are read again before the client reconnects, and when the server rejects its
    credentials, so they can be renewed without a restart.

    Attributes:
        tls: use TLS, and trust the system's certificate authorities.
        tls_ca: a PEM file with the CA certificates to trust instead. Implies ``tls``.
        tls_cert: a PEM file with the client's certificate, for mutual TLS. Implies ``tls``.
        tls_key: a PEM file with the client's private key, unless the key is in ``tls_cert``.
        token_file: a file that contains the token. Changes to the file are picked up.
        token: the token, as an alternative to ``token_file``.
        plain_token: allow sending the token to another machine without TLS, for example through a
            service mesh that encrypts the traffic.
    """

    tls: bool = False
    tls_ca: str | None = None
    tls_cert: str | None = None
    tls_key: str | None = None
    token_file: str | None = None
    token: str | None = field(default=None, repr=False)
    plain_token: bool = False

    @classmethod
    def from_environment(cls, environment: Mapping[str, str] = _ENVIRON) -> Access:
        """Read the settings from environment variables.

        They are DDQ_TLS, DDQ_TLS_CA, DDQ_TLS_CERT, DDQ_TLS_KEY, DDQ_TOKEN_FILE, DDQ_TOKEN and
        DDQ_PLAIN_TOKEN.

        Raises:
            AccessError: DDQ_TLS or DDQ_PLAIN_TOKEN is neither true nor false.
        """
        given: dict[str, str | bool] = {}
        for name, variable in VARIABLES.items():
            value = environment.get(variable, "")
            if name in {"tls", "plain_token"}:
                given[name] = _boolean(variable, value)
            elif value:
                given[name] = value
        return cls(**given)  # type: ignore[arg-type]

    @property
    def uses_tls(self) -> bool:
        """Whether these settings enable TLS."""
        return self.tls or bool(self.tls_ca or self.tls_cert)

    def credentials(self) -> grpc.ChannelCredentials | None:
        """Return the gRPC channel credentials for these settings, or None for plaintext.

        Raises:
            AccessError: a file cannot be read, or a key is given without its certificate.
        """
        return Certificates(self).current

    def metadata(self, address: str, *, encrypted: bool) -> Callable[[], Metadata | None]:
        """Return a function that provides the gRPC metadata with the token for each call.

        The function returns None if there is no token.

        Args:
            address: the server that the token is sent to.
            encrypted: whether the connection uses TLS.

        Raises:
            AccessError: the token cannot be read, or would be sent to another machine unencrypted.
        """
        if self.token and self.token_file:
            raise AccessError("token and token_file are both given; leave one of them out")
        if not (self.token or self.token_file):
            return _nothing
        if not (encrypted or self.plain_token or is_loopback(address)):
            raise AccessError(
                f"the token would be sent to {address} unencrypted; use TLS (tls or tls_ca), or "
                "give plain_token if the network already encrypts the traffic"
            )
        if self.token_file:
            return TokenFile(self.token_file)
        assert self.token is not None
        sent = _bearer(self.token, "token")
        return lambda: sent


class Certificates:
    """The TLS credentials of a client, which follow its files.

    Args:
        given: fixed credentials to use instead of the files.

    Attributes:
        current: None: plain text.
    """

    def __init__(self, access: Access, given: grpc.ChannelCredentials | None = None) -> None:
        self.current = given
        self._access = access if given is None else Access()
        self._pems: tuple[bytes | None, ...] = ()
        self._load()

    def reload(self) -> None:
        """Read the files again; keep the credentials while one is missing or half written."""
        with contextlib.suppress(AccessError):
            self._load()

    def _load(self) -> None:
        access = self._access
        if access.tls_key and not access.tls_cert:
            raise AccessError("tls_key is given without tls_cert; give the certificate too")
        if not access.uses_tls:
            return
        cert = _pem("tls_cert", access.tls_cert, "CERTIFICATE")
        key_name = "tls_key" if access.tls_key else "tls_key is not given, and tls_cert"
        key = _pem(key_name, access.tls_key or access.tls_cert, "PRIVATE KEY")
        pems = _pem("tls_ca", access.tls_ca, "CERTIFICATE"), key, cert
        if pems != self._pems:
            self.current = grpc.ssl_channel_credentials(*pems)
            self._pems = pems


class TokenFile:
    """A file with a token, read again when it changes."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._load()

    def __call__(self) -> Metadata:
        """Return the metadata with the file's token."""
        if time.monotonic() >= self._checked_s + TOKEN_CHECK_S:
            self.reload()
        return self._sent

    def reload(self) -> None:
        """Read the file again; keep the token while it is missing or empty."""
        with contextlib.suppress(AccessError):
            self._load()

    def _load(self) -> None:
        self._checked_s: float = time.monotonic()
        text = _read("token_file", self._path, lambda path: read_text(path, SECRET_MAX_KIB))
        self._sent: Metadata = _bearer(text, f"token_file {str(self._path)!r}")


def _bearer(text: str, name: str) -> Metadata:
    token = text.removeprefix("\ufeff").strip()
    if not token or not token.isascii() or not token.isprintable() or " " in token:
        # Without its text, which may be a secret all the same.
        raise AccessError(f"{name} has no token; give one line, as ddq token create prints it")
    return (("authorization", f"Bearer {token}"),)


def _nothing() -> None:
    return None


def _read(name: str, path: str, read: Callable[[Path], str]) -> str:
    try:
        return read(Path(expand_path(str(path))))
    except OSError as error:
        why = error.strerror or error
        raise AccessError(f"{name} {str(path)!r} cannot be read: {why}") from None


def _pem(name: str, path: str | None, label: str) -> bytes | None:
    if not path:
        return None
    text, where = _read(name, path, read_pem), f"{name} {str(path)!r}"
    if not re.search(f"-----END [A-Z0-9 ]*{label}-----", text):
        raise AccessError(
            f"{where} has no {label.lower()} in PEM format; give a text file with "
            f"-----BEGIN {label}----- (openssl converts DER and PKCS #12)"
        )
    if label == "PRIVATE KEY" and re.search("BEGIN ENCRYPTED|4,ENCRYPTED", text):
        raise AccessError(f"{where} has a key with a passphrase; remove that with openssl pkey")
    return text.encode()


def _boolean(variable: str, value: str) -> bool:
    if value.lower() not in _TRUE | _FALSE:
        raise AccessError(f"{variable} is {value!r}; give true or false")
    return value.lower() in _TRUE
