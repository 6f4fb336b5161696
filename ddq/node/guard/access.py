"""Logs a guard in to data nodes and Sentinels, and follows a change of their password."""

from __future__ import annotations

import contextlib
import json
import mmap
import ssl
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from ddq.node.guard.link import QUERY_TIMEOUT_S, Link, LinkError, SocketLink, checked
from ddq.node.guard.state import PREFIX
from ddq.node.local.config import Directives, Login
from ddq.node.local.tls import Identity, Tls
from ddq.store.connection import Command
from ddq.store.reply_errors import error_code
from ddq.store.schema.keys import TERM, TOPICS, TOPICS_CONFIRMED

GUARD_COMMANDS: tuple[Command, ...] = (
    ("ACL", "DELUSER", "user"),
    ("ACL", "LIST"),
    ("ACL", "SETUSER", "user"),
    ("CLIENT", "KILL", "TYPE", "normal"),
    ("CLIENT", "LIST"),
    ("CLIENT", "UNPAUSE"),
    ("CONFIG", "GET", "name"),
    ("CONFIG", "REWRITE"),
    ("CONFIG", "SET", "name", "value"),
    ("DEL", TERM),
    ("EVAL", "script", 1, TERM),
    ("EXEC",),
    ("FAILOVER", "ABORT"),
    ("HGETALL", TERM),
    ("HGETALL", TOPICS),
    ("HGETALL", TOPICS_CONFIRMED),
    ("HLEN", TERM),
    ("HMGET", "ddq:control:{topic}", "field"),
    ("HSET", TERM, "field", "value"),
    ("INFO",),
    ("MULTI",),
    ("REPLICAOF", "NO", "ONE"),
    ("SELECT", 0),
)
"""An example of each command that a guard needs on the data nodes."""
LOGIN_ADVICE = "give --guard-username and DDQ_NODE_GUARD_PASSWORD of a user with `~ddq:* +@all`"

_MEMORY_BYTES = 65_536


class RejectedError(LinkError):
    """The server responds, but this login is wrong or lacks a permission."""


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


class Memory:
    """Passes what a guard has learned on to the guard that replaces it.

    It holds one JSON value, which the processes that are forked later share.
    """

    def __init__(self) -> None:
        self._bytes = mmap.mmap(-1, _MEMORY_BYTES)

    def write(self, value: object) -> None:
        """Replace the value. Sets are stored as lists."""
        line = f"{json.dumps(value, default=sorted)}\n".encode()[:_MEMORY_BYTES]
        self._bytes[: len(line)] = line

    def read(self) -> Any:
        """Return the value; None if no complete value was written."""
        with contextlib.suppress(ValueError):
            return json.loads(self._bytes[: self._bytes.find(b"\n", 0) + 1])
        return None


class Access:
    """Opens links with the settings of one data node.

    Args:
        login: the guard's own user, if the default user and the replication user are restricted.

    Attributes:
        client_name: the name of the links in CLIENT LIST.
        roster_memory: the Roster of this node's guards.
        routes: maps a node's announced address to the address that is used instead.
        source_ip: the local address of the links, which is that of the server's own connections.
    """

    def __init__(
        self, directives: Directives, tls: Tls | None, sentinels: Sentinels, login: Login
    ) -> None:
        self.client_name = "ddq-terms"
        self.routes: dict[str, str] = {}
        self.sentinels = sentinels
        self._tls = tls
        self._renamed = directives.renamed
        self.source_ip = directives.value("bind-source-addr")
        self.replication_user = directives.logins[0][0] or "default"
        self._users = [login[0]] if login[0] else ["default", self.replication_user]
        self._passwords = [login[1] or directives.default_password, directives.password]
        self._shares_password = sentinels.password in {*self._passwords, None}
        self._sentinel_context: ssl.SSLContext | None = None
        self._accepted: dict[str, Login] = {}
        # CONFIG SET leaves a new password in no file.
        self._learned = Memory()
        self.roster_memory = Memory()

    def learn(self, passwords: Iterable[str | None]) -> None:
        """Also try these passwords, which are in the settings of a running node."""
        for password in passwords:
            if password and password not in self._passwords and not password.startswith(PREFIX):
                self._passwords.insert(0, password)
                self._learned.write(self._passwords)

    def recall(self) -> None:
        """Also try the passwords that this node's earlier guards have learned."""
        self._passwords = self._learned.read() or self._passwords

    def sentinel_settings(self, node: str) -> list[str] | None:
        """Return the SENTINEL SET arguments for a node that has admitted the default user."""
        user, password = self._accepted.get(node, ("", None))
        if user != "default":
            return None
        # With a user name, a server that needs no password accepts any password.
        login = ["auth-user", "default", "auth-pass", password] if password else []
        return login + [w for pair in self._renamed.items() for w in ("rename-command", *pair)]

    async def to_node(self, address: str) -> Link:
        """Return a link with administrative rights, or raise LinkError."""
        logins = [(user, password) for user in self._users for password in self._passwords]
        return await self._first_accepted(address, logins, self._try_node)

    async def to_sentinel(self, address: str) -> Link:
        """Return a link to a Sentinel, or raise LinkError."""
        passwords = [self.sentinels.password, *(self._passwords if self._shares_password else ())]
        logins = [(self.sentinels.username, password) for password in passwords]
        return await self._first_accepted(address, logins, self._try_sentinel)

    async def _first_accepted(
        self,
        address: str,
        logins: Sequence[Login],
        attempt: Callable[[str, Login], Awaitable[Link]],
    ) -> Link:
        rejections = []
        for login in dict.fromkeys([self._accepted.get(address, logins[0]), *logins]):
            try:
                link = await attempt(address, login)
            except RejectedError as error:
                rejections.append(error)
            except OSError as error:
                raise LinkError(f"needs TLS files that cannot be loaded ({error})") from error
            else:
                self._accepted[address] = login
                return link
        raise rejections[0]

    async def _try_node(self, address: str, login: Login) -> Link:
        # Load the certificates for each connection, because they may have been renewed.
        context = self._tls.client_context() if self._tls else None
        route = self.routes.get(address, address)
        link = await SocketLink.open(route, context, self.source_ip, self._renamed)
        user = login[0] or "default"
        await _log_in(link, login, f"check DDQ_NODE_PASSWORD, or {LOGIN_ADVICE}")
        trials = [
            ("ACL", "DRYRUN", user, self._renamed.get(str(name), name), *rest)
            for name, *rest in GUARD_COMMANDS
        ]
        naming = ("CLIENT", "SETNAME", self.client_name)
        replies = await link.send(*trials, naming, timeout_s=QUERY_TIMEOUT_S)
        for command, reply in zip((*GUARD_COMMANDS, naming), replies, strict=True):
            if reply != b"OK":
                link.close()
                if error_code(reply) == "BUSY":
                    raise LinkError("is busy with a script")
                raise RejectedError(f"does not let {user} run {command[0]!s}; {LOGIN_ADVICE}")
        return link

    async def _try_sentinel(self, address: str, login: Login) -> Link:
        if self.sentinels.tls:
            # Keep the context, because the system's certificates take about 50 ms to load.
            self._sentinel_context = self._sentinel_context or ssl.create_default_context()
            if self.sentinels.ca_file:
                self._sentinel_context.load_verify_locations(self.sentinels.ca_file)
            if self.sentinels.identity:
                self.sentinels.identity.load_into(self._sentinel_context)
        link = await SocketLink.open(address, self._sentinel_context, self.source_ip, {})
        await _log_in(link, login, "check DDQ_NODE_SENTINEL_PASSWORD and --sentinel-username")
        return link


async def _log_in(link: Link, login: Login, advice: str) -> None:
    # With a user name, a server that needs no password accepts any password.
    command = ("AUTH", login[0] or "default", login[1] or "")
    try:
        checked(await link.send(command, timeout_s=QUERY_TIMEOUT_S))
    except BaseException as error:
        link.close()
        if isinstance(error, LinkError) and error.code in {"WRONGPASS", "NOAUTH"}:
            raise RejectedError(f"rejects the login; {advice}") from None
        if "closed the connection" in str(error):
            raise LinkError("is still starting, or rejects the TLS settings; see its log") from None
        raise
