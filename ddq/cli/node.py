"""ddq node: a data node of the store, with its guard."""

from __future__ import annotations

import ipaddress
import os
import signal
from pathlib import Path
from typing import Annotated

import typer

from ddq.base.exit_codes import ExitCode
from ddq.base.text import read_pem
from ddq.cli.common.exits import CommandError, UsageError, reject_on_windows
from ddq.cli.running import Format, LogFormat
from ddq.telemetry import logs

_PORT_MAX = 65_535
_PANEL = "Connection to the Sentinels"

SentinelsOption = Annotated[
    str,
    typer.Option(
        "--sentinels",
        envvar="DDQ_NODE_SENTINELS",
        metavar="HOST:PORT,…",
        help="Addresses of all Sentinels.",
    ),
]
PeersOption = Annotated[
    str | None,
    typer.Option(
        "--peers",
        envvar="DDQ_NODE_PEERS",
        metavar="IP:PORT,…",
        help="Addresses of all data nodes, as in their --announce. A store has at least three.",
    ),
]
MasterNameOption = Annotated[
    str,
    typer.Option(
        envvar="DDQ_NODE_MASTER_NAME", help="Name under which the Sentinels monitor the master."
    ),
]
PasswordOption = Annotated[
    str | None,
    typer.Option(
        envvar="DDQ_NODE_PASSWORD",
        show_envvar=True,
        help="Password of the data nodes, used by clients and for replication. Prefer the "
        "environment variable.",
    ),
]
GuardUsernameOption = Annotated[
    str | None,
    typer.Option(
        envvar="DDQ_NODE_GUARD_USERNAME",
        help="User with administrative rights on all data nodes. Default: the default "
        "user, or else the replication user.",
    ),
]
GuardPasswordOption = Annotated[
    str | None,
    typer.Option(
        envvar="DDQ_NODE_GUARD_PASSWORD",
        show_envvar=True,
        help="Password of --guard-username. Prefer the environment variable.",
    ),
]
SentinelUsernameOption = Annotated[
    str | None,
    typer.Option(
        envvar="DDQ_NODE_SENTINEL_USERNAME",
        help="User name for the Sentinels.",
        rich_help_panel=_PANEL,
    ),
]
SentinelPasswordOption = Annotated[
    str | None,
    typer.Option(
        envvar="DDQ_NODE_SENTINEL_PASSWORD",
        show_envvar=True,
        help="Password for the Sentinels. Prefer the environment variable.",
        rich_help_panel=_PANEL,
    ),
]
SentinelTlsOption = Annotated[
    bool,
    typer.Option(
        "--sentinel-tls",
        envvar="DDQ_NODE_SENTINEL_TLS",
        help="Connect to the Sentinels with TLS.",
        rich_help_panel=_PANEL,
    ),
]


def _checked_pem(path: Path | None) -> Path | None:
    if path:
        try:
            read_pem(path)
        except OSError as error:
            raise typer.BadParameter(f"cannot read {path}: {error.strerror}") from None
    return path


SentinelCaOption = Annotated[
    Path | None,
    typer.Option(
        envvar="DDQ_NODE_SENTINEL_CA",
        metavar="FILE",
        help="CA certificate that signed the Sentinels' certificates.",
        rich_help_panel=_PANEL,
        callback=_checked_pem,
        exists=True,
        dir_okay=False,
    ),
]


def parse_sentinels(text: str) -> list[tuple[str, int]]:
    """Parse the value of --sentinels."""
    addresses = [_host_port(part.strip(), "HOST:PORT") for part in text.split(",")]
    if len(set(addresses)) != len(addresses):
        raise UsageError(
            "--sentinels has a Sentinel named twice, so its vote would count twice; remove the "
            "duplicate"
        )
    return addresses


def parse_peers(text: str | None) -> list[str]:
    """Parse the value of --peers."""
    addresses = (_parse_announce(part.strip()) for part in (text or "").split(",") if part.strip())
    return [f"{ip}:{port}" for ip, port in addresses]


def _host_port(text: str, form: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    host = host.strip("[]")
    if not colon or not host or not port.isdecimal() or not 0 < int(port) <= _PORT_MAX:
        raise UsageError(f"invalid address {text!r}; expected {form}")
    return host, int(port)


def _parse_announce(text: str) -> tuple[str, int]:
    host, port = _host_port(text, "IP:PORT")
    try:
        return str(ipaddress.ip_address(host)), port
    except ValueError:
        # Sentinels name masters by address: a name would equal none of them, and this node would
        # take itself for another node.
        raise UsageError(
            f"{host!r} is not an IP address; give the one by which the Sentinels know the node"
        ) from None


def node(
    data: Annotated[
        Path,
        typer.Option(
            "--data",
            "-d",
            envvar="DDQ_NODE_DATA",
            metavar="FOLDER",
            help="Folder for the node's data and its generated node.conf.",
        ),
    ],
    announce: Annotated[
        str,
        typer.Option(
            "--announce",
            envvar="DDQ_NODE_ANNOUNCE",
            metavar="IP:PORT",
            help="Address by which the Sentinels know this node. The node listens on its port.",
        ),
    ],
    sentinels: SentinelsOption,
    master_name: MasterNameOption = "mymaster",
    config: Annotated[
        Path | None,
        typer.Option(
            "--config",
            "-c",
            envvar="DDQ_NODE_CONFIG",
            metavar="FILE",
            help="Valkey or Redis configuration file. Default: the settings that ddq needs.",
            exists=True,
            dir_okay=False,
            readable=True,
        ),
    ] = None,
    server: Annotated[
        Path | None,
        typer.Option(
            "--server",
            envvar="DDQ_NODE_SERVER",
            metavar="PROGRAM",
            help="Valkey or Redis executable. Default: valkey-server on the PATH, or the one "
            "installed with ddq.",
            exists=True,
            dir_okay=False,
        ),
    ] = None,
    password: PasswordOption = None,
    bootstrap: Annotated[
        bool,
        typer.Option(
            "--bootstrap",
            envvar="DDQ_NODE_BOOTSTRAP",
            help="Start a new store if all data nodes are empty. One node needs this flag. It can "
            "stay: it has no effect while any node has data or is missing.",
        ),
    ] = False,
    force_master: Annotated[
        bool,
        typer.Option(
            "--force-master",
            help="Start the store from this node's data, without waiting for other nodes. Writes "
            "that only other nodes have are lost. Use it for one recovery; never leave it in a "
            "startup script.",
        ),
    ] = False,
    sentinel_username: SentinelUsernameOption = None,
    sentinel_password: SentinelPasswordOption = None,
    sentinel_tls: SentinelTlsOption = False,
    sentinel_ca: SentinelCaOption = None,
    log_format: Format = LogFormat.CONSOLE,
    peers: PeersOption = None,
    guard_username: GuardUsernameOption = None,
    guard_password: GuardPasswordOption = None,
) -> None:
    """Start a Valkey or Redis data node under Sentinel, without risking stale data.

    Valkey or Redis replaces this process. A child process guards the node, so that it copies only
    a master that has every confirmed write; see `ddq terms status`.

    A new store starts once all nodes in --peers are running. So does a stopped store whose data
    folders have no terms, from the newest data; `ddq cold-start status` shows the comparison.
    """
    reject_on_windows("`ddq node`")
    # Process 1 of a container ignores a signal that has no handler. Nothing needs saving yet.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(ExitCode.OK))
    # Late, so that other commands do not load it.
    from ddq.node.guard.access import Sentinels  # noqa: PLC0415
    from ddq.node.guard.membership import NODES_MIN_COUNT  # noqa: PLC0415
    from ddq.node.run import NodeOptions, NodeStartError, become_server, check_force_master  # noqa: PLC0415
    from ddq.store.runtime.binary import find_server  # noqa: PLC0415

    logs.configure("info", log_format.value)
    ip, port = _parse_announce(announce)
    nodes = sorted({f"{ip}:{port}", *parse_peers(peers)})
    if len(nodes) < NODES_MIN_COUNT:
        raise UsageError(
            f"a store needs at least {NODES_MIN_COUNT} data nodes, but --peers and --announce name "
            f"only {', '.join(nodes)}; list all of them in --peers or DDQ_NODE_PEERS. For a "
            "single node, run Valkey or Redis without `ddq node`"
        )
    options = NodeOptions(
        data=data,
        ip=ip,
        port=port,
        sentinels=Sentinels(
            addresses=parse_sentinels(sentinels),
            master_name=master_name,
            username=sentinel_username,
            password=sentinel_password,
            tls=sentinel_tls,
            ca_file=str(sentinel_ca) if sentinel_ca else None,
        ),
        server=server or find_server(),
        config=config,
        password=password,
        bootstrap=bootstrap,
        force_master=force_master,
        peers=nodes,
        guard_login=(guard_username, guard_password),
    )
    try:
        if force_master:
            check_force_master(options)
    except NodeStartError as error:
        raise CommandError(str(error), ExitCode.CONFLICT) from None
    try:
        become_server(options)
    except NodeStartError as error:
        raise CommandError(str(error)) from None
