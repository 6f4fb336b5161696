"""Prepares a data node's folder, then replaces this process with the node's server."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import re
import socket
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NoReturn

from ddq.base.text import read_text
from ddq.errors import DdqError
from ddq.node.first_start.startup import FirstStart
from ddq.node.first_start.survey import named_master
from ddq.node.gate import Gate, listen
from ddq.node.guard.access import Access, Sentinels
from ddq.node.guard.change import NOWHERE
from ddq.node.guard.joining import Joining
from ddq.node.guard.observer import Observer
from ddq.node.guard.settings import obstacles, stored_promise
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
from ddq.node.local.overrides import overrides
from ddq.node.local.repair import adopt_folder, repair_log
from ddq.node.local.tls import Tls
from ddq.node.peers import Gates
from ddq.node.verify import refuse_open_port
from ddq.store.runtime.append_only import AllZerosError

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
        peers: the ip:port of all data nodes, including this node.
        server: the path of the Valkey or Redis binary.
        config: the operator's configuration file; None uses the settings of docs/DEPLOY.md.
        password: the password of all data nodes, for clients and for replication.
        bootstrap: whether a new store may start if all data nodes are empty.
        force_master: start the store from this node's data, whichever nodes are missing or further.
        guard_login: the guard's user on all data nodes; see Access.
    """

    data: Path
    ip: str
    port: int
    sentinels: Sentinels
    peers: Sequence[str]
    server: Path
    config: Path | None = None
    password: str | None = field(default=None, repr=False)
    bootstrap: bool = False
    force_master: bool = False
    guard_login: Login = field(default=(None, None), repr=False)

    @property
    def own(self) -> str:
        """Return this node's address as ip:port."""
        return f"{self.ip}:{self.port}"


def check_force_master(options: NodeOptions) -> None:
    """Raise NodeStartError if --force-master contradicts the Sentinels."""

    async def ask(access: Access) -> str | None:
        with contextlib.closing(Observer(access, options.peers)) as observer:
            return named_master(observer, (await observer.observe())[1])

    named = asyncio.run(ask(_access(options, _read_settings(options))))
    if named not in {None, options.own}:
        raise NodeStartError(
            f"the Sentinels name {named} as master; start this node without --force-master, as "
            "its replica"
        )


def become_server(options: NodeOptions) -> NoReturn:
    """Write the configuration and replace this process with the server.

    The server starts with its port closed. A child process opens the port when that is safe; see
    gate.py.

    Raises:
        NodeStartError: the data folder, the configuration, the port or the binary cannot be used.
    """
    try:
        data = options.data.absolute()
        _fork_gate(options, data)
        # exec keeps the process id, so a supervisor's signals reach the server, and the supervisor
        # sees the server's exit.
        os.execv(options.server, [str(options.server), str(data / NAME)])  # noqa: S606
    except AllZerosError as error:
        raise NodeStartError(
            f"cannot start the data node: {error}. An empty node copies the data of the others"
        ) from None
    except ValueError as error:
        raise NodeStartError(f"cannot start the data node: {error}") from None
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


def _access(options: NodeOptions, settings: _Settings) -> Access:
    """Return the node's logins. For Sentinels, the node's TLS files are the defaults."""
    sentinels, tls = options.sentinels, settings.tls
    ca_file = sentinels.ca_file or (tls.ca_file if tls else None)
    sentinels = replace(
        sentinels,
        ca_file=ca_file and str(Path(ca_file).absolute()),
        identity=sentinels.identity or (tls.client if tls else None),
    )
    return Access(settings.directives, tls, sentinels, options.guard_login)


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
    access = _access(options, settings)
    # Behind NAT or a Kubernetes Service, a host may be unable to reach its own announced address.
    bound = [listener.getsockname()[0] for listener in listeners]
    if bound and options.ip not in bound and not settings.directives.value("bind-source-addr"):
        local = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(bound[0], bound[0])  # noqa: S104
        access.routes[options.own] = f"{local}:{options.port}"
    return Joining(
        own=options.own,
        peers=options.peers,
        data=data,
        directives=settings.directives,
        access=access,
        stored_promise=stored_promise(data) or 0,
        forced=options.force_master,
    )


def _fork_gate(options: NodeOptions, data: Path) -> None:
    settings = _read_settings(options)
    directives, tls = settings.directives, settings.tls is not None
    if remedies := obstacles(directives):
        raise NodeStartError(f"a guard cannot work with these settings; {'; '.join(remedies)}")
    refuse_open_port(directives, options.ip, tls=tls)
    if tls:
        _check_tls_support(options.server)
    overriding = overrides(directives, len(options.peers))

    def write(template: str, extra_lines: Sequence[str], master: str | None = None) -> None:
        write_config(
            data,
            template,
            ip=options.ip,
            port=options.port,
            master=master,
            password=options.password,
            extra_lines=[*overriding, *extra_lines],
            tls=tls,
        )

    # Bind the port first, so that starting a running node again fails before it changes the data
    # folder.
    listeners = listen(directives, options.port)
    data.mkdir(0o700, parents=True, exist_ok=True)
    protect_files(data, directives)
    adopt_folder(directives, data, options.server)
    others = [at for at in options.peers if at != options.own]
    repair_log(directives, settings.tls, data, others, options.server)
    joining = _joining(options, settings, data, listeners)
    origin = replace(
        keep_origin(data, options.own), peers=tuple(options.peers), bootstrap=options.bootstrap
    )
    server = HiddenServer(directives, data, tls=tls)
    gate = Gate(
        joining=joining,
        first_start=FirstStart(joining, Gates(directives.password, settings.tls), origin),
        server=server,
        listeners=listeners,
        record=lambda: write(settings.template, joining.config_lines, NOWHERE),
    )
    warn_of_exposure(data, directives, options.config)
    # This file gives the node no terms, so a node that never opens can go back to ddq 0.10.
    write(server.template(settings.template), server.config_lines)
    server_pid = os.getpid()
    if os.fork() == 0:
        os.chdir(data)
        gate.run(server_pid)
