"""Controls the data node's server while it is *hidden*: listening only on a Unix socket."""

from __future__ import annotations

import contextlib
import hashlib
import secrets
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import redis.asyncio
import redis.exceptions
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from ddq.node.local.acl import AclCopy, revoking_rules, with_replay_rights
from ddq.node.local.config import Directives, inline_includes
from ddq.node.local.contents import read_position
from ddq.node.position import Position, Start, encode_starts
from ddq.store.schema.keys import STARTS, TOPICS

# Relative to the data folder, because the path of a socket is limited to about 100 bytes.
_SOCKET = "node.sock"
_USER = "ddq-node"
# The settings that could block a write: a hidden server has no replicas, and may be out of memory.
_WRITE_LIMITS = ("min-replicas-to-write", "maxmemory")


class HiddenServer:
    """Hides a server from Sentinels and clients, controls it meanwhile, and opens its port.

    The methods require the data folder to be the working directory.

    Attributes:
        config_lines: the settings that close the server's port and add a user for this process.
        has_tls: whether the data port uses TLS.
        renamed: the new name of each renamed command.

    Raises:
        OSError: the ``aclfile`` cannot be copied.
    """

    def __init__(self, directives: Directives, data: Path, *, tls: bool = False) -> None:
        self.has_tls = tls
        self.renamed = directives.renamed
        self._socket = directives.value("unixsocket") or _SOCKET
        self.config_lines = ["port 0", "tls-port 0"] if tls else ["port 0"]
        if self._socket == _SOCKET:
            self.config_lines += [f"unixsocket {_SOCKET}", "unixsocketperm 700"]
        self._password = secrets.token_hex(32)
        user = f"user {_USER} on #{hashlib.sha256(self._password.encode()).hexdigest()} ~* +@all"
        aclfile = directives.value("aclfile")
        has_default = any(words[:1] == ["default"] for words in directives.every("user"))
        self._has_replay_rights = bool(aclfile or has_default)
        self._acl_copy = AclCopy(data, aclfile) if aclfile else None
        if self._acl_copy is None:
            self.config_lines.append(user)
        else:
            self._acl_copy.write(user)
            self.config_lines.append(f'aclfile "{self._acl_copy.path}"')
        self._client = self._connect(0)

    def template(self, template: str) -> str:
        """Return the operator's settings as the server needs them to load its data."""
        if not self._has_replay_rights:
            return template
        # A password may have any bytes.
        inlined = inline_includes(template, ["user"], "surrogateescape")
        return with_replay_rights(inlined)

    async def _revoke_replay_rights(self) -> None:
        if self._has_replay_rights:
            rules = revoking_rules(await self.call("ACL", "LIST"))
            await self.call("ACL", "SETUSER", "default", *rules)
            self._has_replay_rights = False

    def _connect(self, db: int) -> redis.asyncio.Redis:
        # No timeout: wait as long as the server is paused or is loading its data.
        return redis.asyncio.Redis(
            unix_socket_path=self._socket,
            db=db,
            username=_USER,
            password=self._password,
            protocol=2,
            socket_timeout=None,
            retry=Retry(NoBackoff(), 0),
        )

    async def call(self, command: str | bytes | int, *arguments: str | bytes | int) -> Any:
        """Run a command, under its new name if it was renamed."""
        name = self.renamed.get(str(command), command)
        return await self._client.execute_command(name, *arguments)  # type: ignore[no-untyped-call]

    async def info(self) -> dict[str, Any] | None:
        """Return INFO; None while the server is not listening yet or is loading its data."""
        try:
            info: dict[str, Any] = await self._client.info()
            if not info["loading"]:
                # The operator's own Unix socket is reachable while the node waits.
                await self._revoke_replay_rights()
        except redis.exceptions.AuthenticationError:
            raise
        except redis.exceptions.ConnectionError:
            return None
        return None if info["loading"] else info

    async def position(self) -> Position:
        """Return the position of the loaded data."""
        return await read_position(self._connect, await self._client.info("keyspace"))

    async def rejects(self, name: str, password: str | None) -> bool:
        """Return whether the server rejects this login."""
        reply = await self.call("ACL", "GETUSER", name) or []
        return not _admits(dict(zip(reply[::2], reply[1::2], strict=True)), password)

    async def open_users(self) -> list[str]:
        """Return the users that need no password, and can read or delete ddq's keys."""
        found = []
        for name in await self.call("ACL", "USERS"):
            user = await self.call("ACL", "GETUSER", name)
            if {b"on", b"nopass"} <= set(user[user.index(b"flags") + 1]):
                for command in ("HGETALL", "DEL"):
                    trial = ("DRYRUN", name, self.renamed.get(command) or command, TOPICS)
                    # A disabled command is an error.
                    with contextlib.suppress(redis.exceptions.ResponseError):
                        if await self.call("ACL", *trial) == b"OK":
                            found.append(name.decode(errors="replace"))
                            break
        return found

    async def settings(self, *patterns: str) -> dict[str, str]:
        """Return the settings in effect whose names match a pattern."""
        reply = await self.call("CONFIG", "GET", *patterns)
        words = [word.decode(errors="replace") for word in reply]
        return dict(zip(words[::2], words[1::2], strict=True))

    async def now_ms(self) -> int:
        """Return the server's time in Unix ms."""
        return int((await self._client.info("server"))["server_time_usec"]) // 1_000

    async def write_starts(self, starts: Sequence[Start]) -> None:
        """Store the list of starts (see ``Start``). The server must not be replicating."""
        await self.write("SET", STARTS, encode_starts(starts))

    async def write(self, *command: str | int) -> None:
        """Run a command that writes. The server must not be replicating."""
        limits = await self.call("CONFIG", "GET", *_WRITE_LIMITS)
        await self.call("CONFIG", "SET", *(word for name in _WRITE_LIMITS for word in (name, 0)))
        await self.call(*command)
        await self.call("CONFIG", "SET", *limits)

    async def open(self, port: int) -> None:
        """Make the server listen on its port, and remove this process's access."""
        await self._revoke_replay_rights()
        if self._acl_copy is not None:
            self._acl_copy.link_to_original()
        await self.call("CONFIG", "SET", "tls-port" if self.has_tls else "port", port)
        # Ignore errors: deleting the user closes this connection, and Sentinel may have closed it
        # already.
        with contextlib.suppress(redis.exceptions.RedisError):
            await self.call("ACL", "DELUSER", _USER)
        if self._socket == _SOCKET:
            # Remove the socket file, because tools that copy the folder fail on it.
            Path(_SOCKET).unlink(missing_ok=True)  # noqa: ASYNC240


def _admits(user: Mapping[bytes, Any], password: str | None) -> bool:
    flags = user.get(b"flags", ())
    digest = hashlib.sha256((password or "").encode()).hexdigest().encode()
    return b"on" in flags and (b"nopass" in flags or digest in user[b"passwords"])
