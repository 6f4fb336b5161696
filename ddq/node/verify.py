"""Checks who can log in to a starting node, and logs the settings that hinder a failover.

The configuration text is not enough: an ``aclfile`` or a ``user`` line overrides ``requirepass``,
for example. So the running server is checked too, before its port opens.
"""

from __future__ import annotations

import logging

from ddq.access.exposure import is_loopback
from ddq.node.local.config import Directives
from ddq.node.local.hidden import HiddenServer
from ddq.store.unsafe_settings import config_set

_HARM = "so anyone who reaches its port could read and delete all tasks"
_SEE = "For a running store, follow docs/SECURITY.md"

_log = logging.getLogger(__name__)


class OpenPortError(ValueError):
    """Other machines could use the node without credentials; the message says what to do."""


def refuse_open_port(directives: Directives, ip: str, *, tls: bool) -> None:
    """Reject settings that have no credentials at all, without waiting for the server.

    Args:
        ip: the address that the node announces.
        tls: whether the data port uses TLS.

    Raises:
        OpenPortError: other machines can reach the node.
    """
    has_login = directives.default_password or directives.every("aclfile", "user")
    if not has_login and _needs_login(directives, ip, tls=tls):
        raise OpenPortError(
            f"the data node at {ip} has no password, {_HARM}; set DDQ_NODE_PASSWORD, or require "
            f"TLS client certificates. {_SEE}"
        )


async def verify_server(server: HiddenServer, directives: Directives, ip: str) -> None:
    """Check the running server. Call this before its port opens.

    Raises:
        OpenPortError: other machines can reach the node, and a user needs no password.
    """
    file = directives.value("aclfile") or "the configuration file"
    problems = []
    for name in await server.open_users():
        problem = (
            f"by {file}, the user {name} can log in without a password, {_HARM}; such rules "
            "override DDQ_NODE_PASSWORD and requirepass. Define that user there with a password, "
            f"as in `user {name} on >PASSWORD ~* &* +@all`. {_SEE}"
        )
        if _needs_login(directives, ip, tls=server.has_tls):
            raise OpenPortError(problem)
        if directives.default_password:
            problems.append(problem)
    user, password = directives.logins[0]
    if await server.rejects(user or "default", password):
        problems.append(
            f"the user {user or 'default'} does not accept this node's replication password, so "
            f"nodes with the same settings cannot replicate from it; correct that user in {file}, "
            "or masteruser and DDQ_NODE_PASSWORD"
        )
    if (await server.settings(name := "replica-priority"))[name] == "0":
        problems.append(f"{name} is 0, so no Sentinel promotes it; {config_set(name, 100)}")
    for problem in problems:
        _log.warning("this data node has a wrong setting: %(problem)s", {"problem": problem})


def _needs_login(directives: Directives, ip: str, *, tls: bool) -> bool:
    """Return whether other machines can reach the data port without a client certificate."""
    if tls and (directives.value("tls-auth-clients") or "yes").lower() == "yes":
        return False
    bound = (directives.every("bind") or [["*"]])[-1]
    is_local = all(is_loopback(address.removeprefix("-")) for address in bound)
    # In protected mode, the server admits only local clients without a password.
    is_protected = (directives.value("protected-mode") or "yes").lower() == "yes"
    return not (is_loopback(ip) and (is_local or is_protected))
