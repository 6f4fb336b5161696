"""ddq terms: shows the terms of a store of `ddq node`, and removes a data node from it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common import output
from ddq.cli.common.exits import CommandError, UsageError, guarded
from ddq.cli.common.settings_flags import configured
from ddq.cli.node import (
    GuardPasswordOption,
    GuardUsernameOption,
    MasterNameOption,
    PasswordOption,
    PeersOption,
    SentinelCaOption,
    SentinelPasswordOption,
    SentinelsOption,
    SentinelTlsOption,
    SentinelUsernameOption,
    parse_peers,
)
from ddq.cli.node_access import NodeConfigOption, reach, sentinels_of

if TYPE_CHECKING:
    from ddq.node.guard.membership import Group
    from ddq.node.guard.observer import Observer

app = typer.Typer(
    no_args_is_help=True, help="Manage the terms that make every Sentinel failover safe."
)


async def observe(observer: Observer) -> Group:
    """Query the data nodes once."""
    with contextlib.closing(observer):
        return (await observer.observe())[0]


@contextlib.contextmanager
def requesting(observer: Observer) -> Iterator[None]:
    """Report a rejected request as a conflict, and close the observer's links."""
    from ddq.node.guard.requests import TermsError  # noqa: PLC0415 - loaded when used

    try:
        yield
    except TermsError as error:
        raise CommandError(str(error), ExitCode.CONFLICT) from None
    finally:
        observer.close()


async def show(observer: Observer) -> None:
    """Print each data node's term, role and guard, and what to do next."""
    from ddq.node.guard.status import COLUMNS, read_status  # noqa: PLC0415 - loaded when used

    with contextlib.closing(observer):
        rows, lines = await read_status(observer)
    output.table(COLUMNS, rows)
    for line in lines:
        output.say(line)


def status(
    sentinels: SentinelsOption,
    peers: PeersOption = None,
    master_name: MasterNameOption = "mymaster",
    password: PasswordOption = None,
    config: NodeConfigOption = None,
    guard_username: GuardUsernameOption = None,
    guard_password: GuardPasswordOption = None,
    sentinel_username: SentinelUsernameOption = None,
    sentinel_password: SentinelPasswordOption = None,
    sentinel_tls: SentinelTlsOption = False,
    sentinel_ca: SentinelCaOption = None,
) -> None:
    """Show each data node's term, role and guard, and what to do next.

    Reaches the nodes with the same options and environment variables as `ddq node`.
    """
    group = sentinels_of(
        sentinels, master_name, sentinel_username, sentinel_password, sentinel_tls, sentinel_ca
    )
    _, observer = reach(group, password, peers, config, (guard_username, guard_password))
    guarded(show(observer))


def remove(
    node: Annotated[str, typer.Argument(metavar="IP:PORT", help="Data node that has stopped.")],
    sentinels: SentinelsOption,
    peers: PeersOption = None,
    master_name: MasterNameOption = "mymaster",
    password: PasswordOption = None,
    config: NodeConfigOption = None,
    guard_username: GuardUsernameOption = None,
    guard_password: GuardPasswordOption = None,
    sentinel_username: SentinelUsernameOption = None,
    sentinel_password: SentinelPasswordOption = None,
    sentinel_tls: SentinelTlsOption = False,
    sentinel_ca: SentinelCaOption = None,
) -> None:
    """Remove a stopped data node from a working store. Loses no write, and leaves at least three.

    Reaches the nodes with the same options and environment variables as `ddq node`.
    """
    from ddq.node.guard import requests  # noqa: PLC0415 - loaded when used

    try:
        (address,) = parse_peers(node)
    except (UsageError, ValueError):
        raise UsageError(f"give one data node as IP:PORT, not {node!r}") from None
    group = sentinels_of(
        sentinels, master_name, sentinel_username, sentinel_password, sentinel_tls, sentinel_ca
    )
    _, observer = reach(group, password, peers, config, (guard_username, guard_password))

    async def run() -> list[str]:
        with requesting(observer):
            return await requests.remove(observer, address)

    output.say(f"the data nodes are now {', '.join(guarded(run()))}")


app.command("status")(configured(status, flag="--ddq-config"))
app.command("remove")(configured(remove, flag="--ddq-config"))
