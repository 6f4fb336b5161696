"""Waits until a data node may start, then replaces this process with the node's server."""

from __future__ import annotations

import asyncio
import errno
import os
import re
import socket
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NoReturn

from ddq.errors import DdqError
from ddq.node.decision import Follow, Lead, Refuse, Wait, decide, named_master
from ddq.node.gate import Gate, listen
from ddq.node.local.config import (
    DEFAULTS,
    NAME,
    Directives,
    Login,
    inline_role_includes,
    keep_origin,
    write_config,
)
from ddq.node.local.file_modes import protect_files, warn_of_exposure
from ddq.node.local.hidden import HiddenServer
from ddq.node.local.repair import repair_log
from ddq.node.local.tls import Tls
from ddq.node.reasons import ASK_INTERVAL_S, WaitLog
from ddq.node.sentinels import Sentinels
from ddq.node.terms.access import Access
from ddq.node.terms.joining import Joining
from ddq.node.terms.settings import stored_promise
from ddq.store.runtime.append_only import AllZerosError
from ddq.text import read_text

_NO_TLS = re.compile(rb"Bad directive|Missing implement")


class NodeStartError(DdqError):
    """The data node cannot be started; the message says why and what to do."""

    reason = "NODE_START_FAILED"
    definite = True


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """The options for starting a data node.

    Attributes:
        data: the data folder, which is created if it does not exist.
        ip, port: the node's address as the Sentinels know it.
        server: the path of the Valkey or Redis binary.
        config: the operator's configuration file; None uses the settings of docs/DEPLOY.md.
        password: the password of all data nodes, for clients and for replication.
        bootstrap, force_master: see ``decide``.
        peers: the ip:port of all data nodes, if they are configured.
        terms: whether a store that this node bootstraps gets terms, if its settings allow them.
        guard_login: the guard's user on all data nodes; see Access.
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
    peers: Sequence[str] = ()
    terms: bool = True
    guard_login: Login = field(default=(None, None), repr=False)

    @property
    def own(self) -> str:
        """Return this node's address as ip:port."""
        return f"{self.ip}:{self.port}"


async def wait_for_role(options: NodeOptions, *, follow_self: bool = False) -> Follow | Lead:
    """Query the Sentinels until the node may start, and return its role.

    Args:
        follow_self: if the Sentinels report this node as master, return ``Follow(options.own)``
            instead of waiting. ``become_server`` then lets the node take part in a cold start (see
            without_terms/cold_start.py).

    Raises:
        NodeStartError: the node must not start, and waiting will not change that.
    """
    log = WaitLog()
    count = len(options.sentinels.addresses)
    sentinels = _sentinels(options, _read_settings(options).tls)
    while True:
        views, silent = await sentinels.views()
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
            case Follow() | Lead():
                return decision


def become_server(options: NodeOptions, role: Follow | Lead) -> NoReturn:
    """Write the configuration and replace this process with the server.

    The server starts with its port closed. A child process opens the port when that is safe; see
    gate.py.

    Raises:
        NodeStartError: the data folder, the configuration, the port or the binary cannot be used.
    """
    try:
        data = options.data.absolute()
        data.mkdir(0o700, parents=True, exist_ok=True)
        # --bootstrap is not final: the gate decides again after it has seen the other nodes' data.
        final = options.force_master or not options.bootstrap
        master = role.master if isinstance(role, Follow) and role.master != options.own else None
        _fork_gate(options, data, role if final and isinstance(role, Lead) else None, master)
        # exec keeps the process id, so a supervisor's signals reach the server, and the supervisor
        # sees the server's exit.
        os.execv(options.server, [str(options.server), str(data / NAME)])  # noqa: S606
    except AllZerosError as error:
        raise NodeStartError(
            f"cannot start the data node: {error}. An empty node copies the data of the others"
        ) from None
    except OSError as error:
        remedy = f"; free some space in {options.data}" if error.errno == errno.ENOSPC else ""
        raise NodeStartError(f"cannot start the data node: {error}{remedy}") from None


@dataclass(frozen=True, slots=True)
class _Settings:
    """The operator's configuration of the server."""

    template: str
    directives: Directives
    tls: Tls | None


def _read_settings(options: NodeOptions) -> _Settings:
    try:
        template = inline_role_includes(read_text(options.config)) if options.config else DEFAULTS
        directives = Directives(template, options.password)
        return _Settings(template, directives, Tls.of(directives, options.data, options.port))
    except OSError as error:
        raise NodeStartError(f"cannot start the data node: {error}") from None
    except ValueError as error:
        raise NodeStartError(f"cannot start the data node: {options.config}: {error}") from None


def _sentinels(options: NodeOptions, tls: Tls | None) -> Sentinels:
    """Return the Sentinel settings, with absolute paths and the node's TLS files as defaults."""
    sentinels = options.sentinels
    ca_file = sentinels.ca_file or (tls.ca_file if tls else None)
    return replace(
        sentinels,
        ca_file=ca_file and str(Path(ca_file).absolute()),
        identity=sentinels.identity or (tls.client if tls else None),
    )


def _check_tls_support(server: Path) -> None:
    # This probe is harmless: without a port and a certificate, every server exits before it touches
    # a file.
    arguments = [str(server), "--port", "0", "--tls-replication", "yes"]
    probe = subprocess.run(arguments, capture_output=True, check=False)
    if _NO_TLS.search(probe.stdout + probe.stderr):
        raise NodeStartError(
            f"{server} does not support TLS; give --server a Valkey or Redis that was built with "
            "TLS, such as your distribution's"
        )


def _joining(
    options: NodeOptions, settings: _Settings, data: Path, listeners: Sequence[socket.socket]
) -> Joining:
    sentinels = _sentinels(options, settings.tls)
    access = Access(settings.directives, settings.tls, sentinels, options.guard_login)
    # Behind NAT or a Kubernetes Service, a host may be unable to reach its own announced address.
    bound = [listener.getsockname()[0] for listener in listeners]
    if bound and options.ip not in bound and not settings.directives.value("bind-source-addr"):
        local = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bound[0], bound[0])  # noqa: S104
        access.routes[options.own] = f"{local}:{options.port}"
    promise = stored_promise(data)
    return Joining(
        own=options.own,
        peers={options.own, *options.peers},
        data=data,
        directives=settings.directives,
        access=access,
        promise=promise,
        for_new_store=options.terms,
        forced=options.force_master and promise is not None,
    )


def _fork_gate(options: NodeOptions, data: Path, forced: Lead | None, master: str | None) -> None:
    settings = _read_settings(options)
    tls = settings.tls is not None
    if tls:
        _check_tls_support(options.server)

    def write(
        role: Follow | Lead, extra_lines: Sequence[str] = (), template: str = settings.template
    ) -> None:
        write_config(
            data,
            template,
            ip=options.ip,
            port=options.port,
            role=role,
            password=options.password,
            extra_lines=[*extra_lines, *terms.config_lines],
            tls=tls,
        )

    # Bind the port first, so that starting a running node again fails before it changes the data
    # folder.
    listeners = listen(settings.directives, options.port)
    protect_files(data, settings.directives)
    repair_log(settings.directives, settings.tls, data, master)
    terms = _joining(options, settings, data, listeners)
    server = HiddenServer(settings.directives, data, tls=tls)
    gate = Gate(
        own=options.own,
        origin=keep_origin(data, options.own),
        sentinels=_sentinels(options, settings.tls),
        directives=settings.directives,
        server=server,
        listeners=listeners,
        record=write,
        peers=options.peers,
        tls=settings.tls,
        bootstrap=options.bootstrap,
        forced=forced,
        terms=terms,
    )
    warn_of_exposure(data, settings.directives, options.config)
    # Start without a master. The gate sets the master after it has read the position of the local
    # data, which replication would overwrite.
    write(Lead("hidden"), server.config_lines, server.template(settings.template))
    server_pid = os.getpid()
    if os.fork() == 0:
        os.chdir(data)
        gate.run(server_pid)
