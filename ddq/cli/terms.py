"""ddq terms: shows, enables and disables the terms of a store with Sentinels."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Coroutine, Iterator
from typing import TYPE_CHECKING, Any

import typer

from ddq.cli.common import output
from ddq.cli.common.exits import CommandError, ExitCode, guarded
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
)
from ddq.cli.node_access import NodeConfigOption, reach, sentinels_of

if TYPE_CHECKING:
    from ddq.node.terms.membership import Group
    from ddq.node.terms.observer import Observer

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
    from ddq.node.terms.requests import TermsError  # noqa: PLC0415 - loaded when used

    try:
        yield
    except TermsError as error:
        raise CommandError(str(error), ExitCode.CONFLICT) from None
    finally:
        observer.close()


async def show(observer: Observer) -> None:
    """Show each data node's term, role and guard, and what to do next.

    Reaches the nodes with the same options and environment variables as `ddq node`.
    """
    from ddq.node.terms.status import COLUMNS, read_status  # noqa: PLC0415 - loaded when used

    with contextlib.closing(observer):
        rows, lines = await read_status(observer)
    output.table(COLUMNS, rows)
    for line in lines:
        output.say(line)


async def _enable(observer: Observer) -> None:
    """Switch a running store to terms. All data nodes must be in sync, and have the same --peers.

    Servers reconnect once, and need no restart.
    """
    from ddq.node.terms.requests import set_enabled  # noqa: PLC0415 - loaded when used

    with requesting(observer):
        has_changed = await set_enabled(observer, enabled=True)
    output.say(f"the store {'now' if has_changed else 'already'} uses terms")


async def _disable(observer: Observer) -> None:
    """Switch a running store back to the timing rule, which can lose writes in some failovers.

    All data nodes must be in sync.
    """
    from ddq.node.terms.requests import set_enabled  # noqa: PLC0415 - loaded when used

    with requesting(observer):
        has_changed = await set_enabled(observer, enabled=False)
    output.say(f"the store {'now' if has_changed else 'already'} uses the timing rule")


def _add(name: str, run: Callable[[Observer], Coroutine[Any, Any, None]]) -> None:
    def command(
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
        group = sentinels_of(
            sentinels, master_name, sentinel_username, sentinel_password, sentinel_tls, sentinel_ca
        )
        _, observer = reach(group, password, peers, config, (guard_username, guard_password))
        guarded(run(observer))

    command.__doc__ = run.__doc__
    app.command(name)(configured(command, flag="--ddq-config"))


_add("status", show)
_add("enable", _enable)
_add("disable", _disable)
