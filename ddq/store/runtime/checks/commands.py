"""Checks that the Sentinels can run their commands on a data node.

A Sentinel promotes a replica in one transaction, and ignores the replies. If the node rejects one
of the commands, nothing is promoted, and the Sentinel only logs a timeout.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from ddq.store.connection import Connection, Reply
from ddq.store.reply_errors import is_unknown_command
from ddq.store.runtime.checks.findings import Finding
from ddq.store.runtime.checks.queries import connected
from ddq.store.topology import Node, Topology

# Each has a wrong number of arguments. A node looks up the name, and checks that number, before it
# checks permissions: so a probe needs none, and is never executed.
_PROBES = (("MULTI", "ddq"), ("SLAVEOF",), ("CONFIG",), ("CLIENT",), ("EXEC", "ddq"))
_NEEDED = {
    "+multi": ("MULTI",),
    "+slaveof": ("SLAVEOF", "NO", "ONE"),
    "+config|rewrite": ("CONFIG", "REWRITE"),
    "+client|kill": ("CLIENT", "KILL", "TYPE", "normal"),
    "+exec": ("EXEC",),
    "+info": ("INFO",),
    "+publish &__sentinel__:hello": ("PUBLISH", "__sentinel__:hello", ""),
    "+subscribe &__sentinel__:hello": ("SUBSCRIBE", "__sentinel__:hello"),
}
"""The Sentinels' commands, by the ACL rules that allow them."""
_SENTINEL_USER = re.compile(rb" name=sentinel-\w+-(?:cmd|pubsub) .* user=(\S+)")
_WHY = "a Sentinel cannot promote this node, and the failover times out"


async def of_failover_commands(
    topology: Topology, node: Node, master_name: str, deadline_s: float, *, is_master: bool
) -> list[Finding]:
    """Check for renamed and disabled commands, and the ACL of the Sentinels' user if it is visible.

    Raises:
        StoreUnreachable: the node does not respond.
    """
    async with connected(topology, node, deadline_s) as (connection, timeout_s):
        *replies, clients = await connection.send([*_PROBES, ("CLIENT", "LIST")], timeout_s)
        unknown = [
            probe[0]
            for probe, reply in zip(_PROBES, replies, strict=True)
            if is_unknown_command(reply)
        ]
        findings = []
        if unknown:
            (commands,) = await connection.send([("COMMAND", "LIST")], timeout_s)
            findings += [_of_unknown(node, name, commands, master_name) for name in unknown]
        if not isinstance(clients, bytes):
            return findings
        users = sorted({user.decode() for user in _SENTINEL_USER.findall(clients)})
        for user in users:
            findings += await _of_user(connection, node, user, timeout_s)
    # The Sentinels may not have connected to a new replica yet.
    if is_master and not users:
        findings.append(
            Finding(
                str(node), "CLIENT LIST shows no connection with a Sentinel's name",
                "the Sentinels' user may lack CLIENT, and then no failover works",
                "allow that user +client on every data node", advisory=True,
            )
        )  # fmt: skip
    return findings


def _of_unknown(node: Node, name: str, commands: Reply, master_name: str) -> Finding:
    """Judge a command that the node does not know by its name.

    Args:
        commands: the reply to COMMAND LIST, which has a renamed command under its original name.
    """
    tell = f"SENTINEL SET {master_name} rename-command {name}"
    # Sentinel does not show which renamings it knows, so only a command without a substitute fails.
    if not isinstance(commands, list) or name.lower().encode() in commands:
        found = "renamed" if isinstance(commands, list) else "renamed or disabled"
        return Finding(
            str(node), f"{name} is {found}, and ddq cannot see whether the Sentinels know that",
            f"if not, {_WHY}",
            f"run {tell} NEW_NAME on every Sentinel, unless that was done, and test a failover",
            advisory=True,
        )  # fmt: skip
    if name == "SLAVEOF" and b"replicaof" in commands:
        return Finding(
            str(node), "SLAVEOF is disabled, and ddq cannot see whether the Sentinels know that",
            f"if not, {_WHY}",
            f"run {tell} REPLICAOF on every Sentinel, unless that was done, and test a failover",
            advisory=True,
        )  # fmt: skip
    return Finding(
        str(node), f"{name} is disabled", _WHY,
        f'remove rename-command {name} "" from the configuration of every data node, and restart '
        "the nodes one at a time", risk=True,
    )  # fmt: skip


async def _of_user(
    connection: Connection, node: Node, user: str, timeout_s: float
) -> list[Finding]:
    replies: Sequence[Reply] = await connection.send(
        [("ACL", "DRYRUN", user, *command) for command in _NEEDED.values()], timeout_s
    )
    # A denial is a string. An error means that ddq may not ask, or that the command is renamed.
    lacking = " ".join(
        rule
        for rule, reply in zip(_NEEDED, replies, strict=True)
        if isinstance(reply, bytes) and reply != b"OK"
    )
    if not lacking:
        return []
    return [
        Finding(
            str(node), f"the Sentinels' user {user} lacks {lacking}",
            "a failover that needs this node fails",
            f"ACL SETUSER {user} {lacking}, and add that to the node's configuration", risk=True,
        )
    ]  # fmt: skip
