"""How an operator's command reaches the data nodes and Sentinels, with the options of ddq node."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from ddq.cli.common.exits import complain
from ddq.cli.node import parse_peers, parse_sentinels

if TYPE_CHECKING:
    from ddq.node.guard.access import Sentinels
    from ddq.node.guard.observer import Observer
    from ddq.node.local.config import Login
    from ddq.node.peers import Gates

NodeConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        "-c",
        envvar="DDQ_NODE_CONFIG",
        metavar="FILE",
        help="Valkey or Redis configuration file of a data node. Needed if the nodes serve TLS.",
        readable=False,
    ),
]


def reach(
    sentinels: Sentinels, password: str | None, peers: str | None, config: Path | None, login: Login
) -> tuple[Gates, Observer]:
    """Return the means to query the nodes whose ports are closed, and all others."""
    # Late, so that other commands do not load them.
    from ddq.base.text import read_text  # noqa: PLC0415
    from ddq.node.guard.access import Access  # noqa: PLC0415
    from ddq.node.guard.observer import Observer  # noqa: PLC0415
    from ddq.node.local.config import Directives  # noqa: PLC0415
    from ddq.node.local.tls import Tls  # noqa: PLC0415
    from ddq.node.peers import Gates  # noqa: PLC0415

    directives, tls = Directives("", password), None
    try:
        if config:
            directives = Directives(read_text(config), password)
            password, tls = directives.password, Tls.of(directives, Path())
    except (OSError, ValueError) as error:
        # The variable may name a file that only the nodes can read, and that is not needed here.
        complain(f"continuing without {config}: {error}")
    if tls:
        sentinels = replace(
            sentinels, identity=tls.client, ca_file=sentinels.ca_file or tls.ca_file
        )
    nodes, access = parse_peers(peers), Access(directives, tls, sentinels, login)
    # The file may be a copy from another host.
    access.source_ip = None
    return Gates(password, tls), Observer(access, nodes)


def sentinels_of(
    addresses: str,
    master_name: str,
    username: str | None,
    password: str | None,
    tls: bool,
    ca_file: Path | None,
) -> Sentinels:
    """Return the Sentinels that the options describe."""
    from ddq.node.guard.access import Sentinels  # noqa: PLC0415 - see reach

    return Sentinels(
        parse_sentinels(addresses),
        master_name,
        username=username,
        password=password,
        tls=tls,
        ca_file=str(ca_file) if ca_file else None,
    )
