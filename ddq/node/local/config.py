"""Reads and writes the configuration file of a data node's server."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TypeAlias

from ddq.node.position import Position
from ddq.store.runtime.server_words import quoted, split_words

Login: TypeAlias = tuple[str | None, str | None]
"""A user name, or None for the default user, and a password."""

NAME = "node.conf"
PREVIOUS_NAME = "node.conf.previous"
"""The ``node.conf`` from the last time that the node's port was open."""
_INCLUDE_MAX_DEPTH = 8

# The default template: the settings that docs/DEPLOY.md recommends for three data nodes.
DEFAULTS = """\
save ""
appendonly yes
appendfsync always
maxmemory-policy noeviction
min-replicas-to-write 1
min-replicas-max-lag 2
repl-diskless-sync-delay 0
"""

# ddq sets the node's address, folder and role itself. These directives are dropped from the
# template, where they may be left over from an earlier run.
_ROLE = ("replicaof", "slaveof")
_OURS = {"port", "dir", *_ROLE, "replica-announce-ip", "replica-announce-port"}


def inline_role_includes(template: str) -> str:
    """Replace each ``include`` that sets ``replicaof`` by its text, so that the line is dropped.

    The server would otherwise copy that master at once, before its own data has been compared.
    """
    return inline_includes(template, _ROLE, "replace")


def inline_includes(
    template: str, names: Sequence[str], errors: str, depth: int = _INCLUDE_MAX_DEPTH
) -> str:
    """Replace each ``include`` that has one of these directives; ``errors`` is as in ``open``."""
    lines: list[str] = []
    for line in template.split("\n"):
        if depth and _directive(line) == "include" and Directives(line).every(*names):
            texts = _included(split_words(line)[1], errors)
            lines += [inline_includes(text, names, errors, depth - 1) for text in texts]
        else:
            lines.append(line)
    return "\n".join(lines)


def write_config(
    data: Path,
    template: str,
    *,
    ip: str,
    port: int,
    master: str | None = None,
    password: str | None = None,
    extra_lines: Sequence[str] = (),
    tls: bool = False,
) -> Path:
    """Write ``node.conf`` into the data folder, and return its path.

    The file is regenerated at each start from the template, which is what the operator edits. It is
    in the data folder because it must be writable: Sentinel makes the running node rewrite it.

    Args:
        ip, port: the node's address as the Sentinels know it. The node announces it to its master.
        The master would otherwise report the connection's source address, which is wrong behind NAT
        or a Kubernetes Service.
        master: the ip:port that the server copies.
        password: the password for clients and for replication; None keeps the template's, if any.
        extra_lines: settings that override all others.
        tls: whether the port is the server's ``tls-port``. The node then has no plaintext port.
    """
    kept = [line for line in template.split("\n") if _directive(line) not in _OURS]
    announced = [f"replica-announce-ip {ip}", f"replica-announce-port {port}"]
    ports = ["port 0", f"tls-port {port}"] if tls else [f"port {port}"]
    lines = [*kept, *ports, f"dir {quoted(str(data))}", *announced]
    if password:
        lines += [f"{name} {quoted(password)}" for name in ("requirepass", "masterauth")]
    if master:
        ip, _, master_port = master.rpartition(":")
        lines.append(f"replicaof {ip} {master_port}")
    path = data / NAME
    fresh = data / f".{NAME}.new"
    # The file may contain a password. A later chmod would not stop a reader who has opened it.
    fresh.unlink(missing_ok=True)
    fresh.touch(0o600)
    with fresh.open("w", encoding="utf-8", errors="surrogateescape") as file:
        file.write("\n".join([*lines, *extra_lines, ""]))
        file.flush()
        os.fsync(file.fileno())
    # Replace the file atomically. After a crash, a partial file would leave settings at their
    # defaults.
    os.replace(fresh, path)  # noqa: PTH105
    return path


def keep_origin(data: Path, own: str | None = None) -> Position:
    """Read the node's last role from its old ``node.conf``, and keep a copy of the file.

    Sentinel makes a node rewrite ``node.conf`` whenever its role changes. So a replica's file names
    its master, and the modification time of a master's file is the time of its promotion. The file
    is saved as ``node.conf.previous``, because this start overwrites it.

    Args:
        own: the node's ip:port, which tells its own folder from a copy of another node's.
    """
    current, previous = data / NAME, data / PREVIOUS_NAME
    if current.exists() and Directives.of_file(current).has_open_port:
        current.replace(previous)
    if not previous.exists():
        return Position()
    directives = Directives.of_file(previous)
    announced = (directives.value(f"replica-announce-{part}") or "" for part in ("ip", "port"))
    ran_here = ":".join(announced) == own
    followed = directives.every(*_ROLE)
    if ran_here:
        # A promotion removes the line from node.conf, but not from an included file.
        own_lines = _parse(previous.read_text(encoding="utf-8", errors="replace"), depth=0)
        followed = [words[1:] for words in own_lines if words[0].lower() in _ROLE]
    if followed:
        return Position(followed=":".join(followed[-1]))
    if directives.value("port") is None:
        return Position()
    return Position(master_since_ms=previous.stat().st_mtime_ns // 1_000_000)


class Directives:
    """The settings in a server's configuration, with those of included files.

    Args:
        password: overrides the passwords in the text, as in ``write_config``.

    Attributes:
        password: the password with which the node replicates.
        default_password: the password of the default user.
    """

    def __init__(self, text: str, password: str | None = None) -> None:
        self._lines = list(_parse(text, _INCLUDE_MAX_DEPTH))
        self.default_password = password or self.value("requirepass")
        self.password = (
            password or self.value("masterauth", "primaryauth") or self.value("requirepass")
        )

    @classmethod
    def of_file(cls, path: Path) -> Directives:
        """Read a file that the server or ``write_config`` wrote."""
        return cls(path.read_text(encoding="utf-8", errors="replace"))

    def every(self, *names: str) -> list[list[str]]:
        """Return the arguments of each line that sets a directive, under any of these names."""
        return [words[1:] for words in self._lines if words[0].lower() in names]

    def value(self, *names: str) -> str | None:
        """Return the first argument of the directive's last line, or None if it is not set."""
        lines = self.every(*names)
        return lines[-1][0] if lines and lines[-1] else None

    def is_on(self, name: str) -> bool:
        """Return whether a switch is set to ``yes``."""
        return (self.value(name) or "").lower() == "yes"

    def serves_tls(self, port: int | None) -> bool:
        """Return whether the operator's settings ask for TLS on the announced port.

        If the settings have a different ``tls-port`` and a plaintext port, the announced port stays
        plaintext, and the ``tls-port`` is an additional port.
        """
        tls_port = self.value("tls-port") or "0"
        if port is None:
            return self.is_on("tls-replication")
        return tls_port == str(port) or (
            self.is_on("tls-replication") and "0" in {tls_port, self.value("port")}
        )

    @property
    def logins(self) -> list[Login]:
        """Return the logins to try on another node: the replication user, then the default user."""
        replication = (self.value("masteruser", "primaryuser"), self.password)
        return list(dict.fromkeys([replication, (None, self.default_password)]))

    @property
    def included(self) -> list[Path]:
        """Return the included files, at any depth."""
        return [path for words in self.every("include") if words for path in _matching(words[0])]

    @property
    def renamed(self) -> dict[str, str]:
        """Return the new name of each renamed command, which is empty for a disabled command."""
        return {words[0].upper(): words[-1] for words in self.every("rename-command") if words}

    @property
    def has_open_port(self) -> bool:
        """Return whether a ``node.conf`` makes the server listen on the announced port."""
        announced = self.value("replica-announce-port")
        return self.value("port") != "0" or (self.value("tls-port") or "0") == announced


def _parse(text: str, depth: int) -> Iterator[list[str]]:
    for words in map(split_words, text.split("\n")):
        if words[1:] and words[0].lower() == "include" and depth:
            for included in _included(words[1]):
                yield from _parse(included, depth - 1)
        if words:
            yield words


def _matching(pattern: str) -> Iterator[Path]:
    return map(Path, sorted(glob.glob(pattern)))  # noqa: PTH207 - the pattern may be absolute


def _included(pattern: str, errors: str = "surrogateescape") -> Iterator[str]:
    for path in _matching(pattern):
        yield path.read_text(encoding="utf-8", errors=errors)


def _directive(line: str) -> str:
    words = split_words(line)
    return words[0].lower() if words else ""
