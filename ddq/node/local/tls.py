"""TLS between data nodes, with the certificates of the server's own configuration."""

from __future__ import annotations

import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ddq.base.text import read_pem
from ddq.node.local.config import Directives

_CLIENT_AUTH = {"no": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL}


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate and its key."""

    cert_file: str
    key_file: str | None
    key_password: str | None = field(default=None, repr=False)

    def redis_options(self) -> dict[str, Any]:
        """Return the arguments with which redis-py presents the certificate."""
        password = {"ssl_password": self.key_password} if self.key_password else {}
        return {"ssl_certfile": self.cert_file, "ssl_keyfile": self.key_file, **password}

    def load_into(self, context: ssl.SSLContext) -> None:
        """Make the context present the certificate."""
        # Pass "" instead of None, or OpenSSL would prompt for a password.
        context.load_cert_chain(self.cert_file, self.key_file, self.key_password or "")


@dataclass(frozen=True, slots=True)
class Tls:
    """A node's TLS settings. As in the server, a peer's CA is verified but not its host name."""

    server: Identity
    client: Identity
    ca_file: str | None
    ca_folder: str | None
    client_auth: ssl.VerifyMode

    @classmethod
    def of(cls, directives: Directives, data: Path, port: int | None = None) -> Tls | None:
        """Return the TLS settings if the node serves TLS on its announced port, otherwise None.

        Args:
            data: the data folder, against which relative paths are resolved.
            port: the announced port, if it is known.

        Raises:
            ValueError: the settings are incomplete, or a file cannot be used.
        """
        if not directives.serves_tls(port):
            return None
        if not directives.is_on("tls-replication"):
            raise ValueError("replicas cannot connect to a TLS port; set `tls-replication yes`")

        def path(name: str) -> str | None:
            value = directives.value(name)
            return str(data.absolute() / value) if value else None

        def identity(prefix: str) -> Identity | None:
            cert_file = path(f"{prefix}-cert-file")
            password = directives.value(f"{prefix}-key-file-pass")
            return Identity(cert_file, path(f"{prefix}-key-file"), password) if cert_file else None

        server = identity("tls")
        ca_file, ca_folder = path("tls-ca-cert-file"), path("tls-ca-cert-dir")
        if server is None or not (ca_file or ca_folder):
            raise ValueError("TLS needs tls-cert-file, tls-key-file and tls-ca-cert-file")
        client_auth = (directives.value("tls-auth-clients") or "").lower()
        tls = cls(
            server,
            identity("tls-client") or server,
            ca_file,
            ca_folder,
            _CLIENT_AUTH.get(client_auth, ssl.CERT_REQUIRED),
        )
        files = (server.cert_file, server.key_file, tls.client.cert_file, tls.client.key_file)
        for file in dict.fromkeys(filter(None, (*files, ca_file))):
            try:
                # OpenSSL would read a file of any size, and does not say what is wrong with it.
                read_pem(Path(file))
            except OSError as error:
                raise ValueError(f"cannot load the TLS file {file}: {error.strerror}") from None
        try:
            tls.server_context()
            tls.client_context()
        except OSError as error:
            names = ", ".join(dict.fromkeys(filter(None, (*files, ca_file, ca_folder))))
            raise ValueError(f"cannot load the TLS files {names}: {error}") from None
        return tls

    def server_context(self) -> ssl.SSLContext:
        """Return the context for the port of a waiting node."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = self.client_auth
        context.load_verify_locations(self.ca_file, self.ca_folder)
        self.server.load_into(context)
        return context

    def client_context(self) -> ssl.SSLContext:
        """Return the context for connections to other nodes."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(self.ca_file, self.ca_folder)
        self.client.load_into(context)
        return context

    def redis_options(self) -> dict[str, Any]:
        """Return the arguments with which redis-py connects to another node."""
        return {
            "ssl": True,
            "ssl_ca_certs": self.ca_file,
            # Pass it only if needed, because older versions of redis-py reject it.
            **({"ssl_ca_path": self.ca_folder} if self.ca_folder else {}),
            "ssl_check_hostname": False,
            **self.client.redis_options(),
        }
