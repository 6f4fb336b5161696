"""Waits until a data node may start, and starts it in the place of this process."""

from __future__ import annotations

import asyncio
import functools
import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NoReturn

from ddq.errors import DdqError
from ddq.node import reasons
from ddq.node.config import DEFAULTS, NAME, Directives, keep_origin, write_config
from ddq.node.decision import Follow, Lead, Refuse, Wait, decide, named_master
from ddq.node.gate import Gate, listen
from ddq.node.hidden import HiddenServer
from ddq.node.reasons import WaitLog
from ddq.node.sentinels import Sentinels
from ddq.text import read_text

ASK_INTERVAL_S = reasons.ASK_INTERVAL_S
REMIND_INTERVAL_S = reasons.REMIND_INTERVAL_S

_log = logging.getLogger(__name__)


class NodeStartError(DdqError):
    """The data node cannot be started; the message says why and what to do."""

    reason = "NODE_START_FAILED"
    definite = True


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """How a data node is to be started.

    Attributes:
        data: its folder; made if it does not exist.
        ip, port: as the Sentinels know it.
        server: the binary.
        config: the operator's settings for it; those of docs/DEPLOY.md if None.
        password: of all data nodes, for clients and for each other.
        bootstrap, force_master: see ``decide``.
    """

    data: Path
    ip: str
    port: int
    sentinels: Sentinels
    server: Path
    config: Path | None = None
    password: str | None = field(default=None, repr=False)
    bootstrap: bool = False
    force_master: bool = False

    @property
    def own(self) -> str:
        """ip:port."""
        return f"{self.ip}:{self.port}"


async def wait_for_role(options: NodeOptions, *, follow_self: bool = False) -> Follow | Lead:
    """Query the Sentinels until the node may start, and return its role.

    Args:
        follow_self: return ``Follow(options.own)`` instead of waiting while the Sentinels name
            this node. ``become_server`` then lets the node take part in a cold start.

    Raises:
        NodeStartError: the node must not start, and waiting will not change that.
    """
    log = WaitLog()
    count = len(options.sentinels.addresses)
    while True:
        views, silent = await options.sentinels.views()
        decision = decide(
            views,
            sentinels_count=count,
            own=options.own,
            bootstrap=options.bootstrap,
            force_master=options.force_master,
        )
        match decision:
            case Refuse(why):
                raise NodeStartError(why)
            case Wait(why):
                if follow_self and named_master(views, sentinels_count=count) == options.own:
                    return Follow(options.own)
                log.waiting("; ".join([why, *silent]))
                await asyncio.sleep(ASK_INTERVAL_S)
            case Follow():
                return decision
            case Lead(why):
                _log.warning("this data node is starting as MASTER: %(reason)s", {"reason": why})
                return decision


def become_server(options: NodeOptions, role: Follow | Lead) -> NoReturn:
    """Write the configuration and replace this process by the server.

    Unless the role is ``Lead``, the server starts behind a gate: see ddq/node/gate.py.

    Raises:
        NodeStartError: the folder, the file, the port or the binary cannot be used.
    """
    try:
        data = options.data.absolute()
        data.mkdir(parents=True, exist_ok=True)
        template = read_text(options.config) if options.config else DEFAULTS
        if isinstance(role, Lead):
            _write(options, data, template, role)
        else:
            _fork_gate(options, data, template)
        # The process that was asked to run is the server from now on: signals reach it, and
        # a wait for the one is a wait for the other.
        os.execv(options.server, [str(options.server), str(data / NAME)])  # noqa: S606
    except OSError as error:
        raise NodeStartError(f"cannot start the data node: {error}") from None


def _write(
    options: NodeOptions,
    data: Path,
    template: str,
    role: Follow | Lead,
    extra_lines: Sequence[str] = (),
) -> None:
    write_config(
        data,
        template,
        ip=options.ip,
        port=options.port,
        role=role,
        password=options.password,
        extra_lines=extra_lines,
    )


def _fork_gate(options: NodeOptions, data: Path, template: str) -> None:
    directives = Directives(template, options.password)
    # First, so that a second start of a running node fails before it touches the folder.
    listeners = listen(directives, options.port)
    server = HiddenServer(directives, data)
    ca_file = options.sentinels.ca_file
    gate = Gate(
        own=options.own,
        origin=keep_origin(data),
        sentinels=replace(options.sentinels, ca_file=ca_file and str(Path(ca_file).absolute())),
        directives=directives,
        server=server,
        listeners=listeners,
        record=functools.partial(_write, options, data, template),
    )
    # The gate names the master, after it has read the position of the data on disk.
    _write(options, data, template, Lead("hidden"), server.config_lines)
    server_pid = os.getpid()
    if os.fork() == 0:
        os.chdir(data)
        gate.run(server_pid)
