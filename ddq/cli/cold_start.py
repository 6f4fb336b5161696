"""ddq cold-start: the positions of waiting data nodes, and an operator's choice among them."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common import output
from ddq.cli.common.exits import CommandError, UsageError, guarded, sure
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
from ddq.cli.terms import observe, requesting, show

if TYPE_CHECKING:
    from ddq.node.first_start.survey import Survey
    from ddq.node.guard.observer import Observer
    from ddq.node.peers import Gates
    from ddq.node.position import Position

app = typer.Typer(
    no_args_is_help=True, help="Inspect and restart a store whose data nodes were all down."
)


def status(
    sentinels: SentinelsOption,
    master_name: MasterNameOption = "mymaster",
    password: PasswordOption = None,
    sentinel_username: SentinelUsernameOption = None,
    sentinel_password: SentinelPasswordOption = None,
    sentinel_tls: SentinelTlsOption = False,
    sentinel_ca: SentinelCaOption = None,
    peers: PeersOption = None,
    config: NodeConfigOption = None,
    guard_username: GuardUsernameOption = None,
    guard_password: GuardPasswordOption = None,
) -> None:
    """Show each data node's state, how recent its data is, and what to do next.

    Takes the same Sentinel options and environment variables as `ddq node`.
    """
    group = sentinels_of(
        sentinels, master_name, sentinel_username, sentinel_password, sentinel_tls, sentinel_ca
    )
    gates, observer = reach(group, password, peers, config, (guard_username, guard_password))
    guarded(_status(gates, observer))


async def _status(gates: Gates, observer: Observer) -> None:
    from ddq.node.first_start import requests  # noqa: PLC0415 - loaded when used

    if (group := await observe(observer)).has_terms:
        await show(observer)
        for problem in await requests.closed_nodes(gates, group):
            output.say(problem)
        return
    survey = await requests.survey(gates, observer)
    _show(survey)
    output.say(survey.advice())


def elect(
    node: Annotated[
        str, typer.Argument(metavar="IP:PORT", help="Data node whose data the store restarts from.")
    ],
    sentinels: SentinelsOption,
    master_name: MasterNameOption = "mymaster",
    password: PasswordOption = None,
    sentinel_username: SentinelUsernameOption = None,
    sentinel_password: SentinelPasswordOption = None,
    sentinel_tls: SentinelTlsOption = False,
    sentinel_ca: SentinelCaOption = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    peers: PeersOption = None,
    config: NodeConfigOption = None,
    guard_username: GuardUsernameOption = None,
    guard_password: GuardPasswordOption = None,
) -> None:
    """Restart the store from one waiting node's data. Writes that only other nodes have are lost.

    The command is rejected while the store works, or if a waiting node has newer data.

    Missing nodes remain members of the store. They are removed only if --peers lists exactly the
    running nodes, at least three, and those nodes have the same --peers and the
    min-replicas-to-write of the smaller store.
    """
    group = sentinels_of(
        sentinels, master_name, sentinel_username, sentinel_password, sentinel_tls, sentinel_ca
    )
    gates, observer = reach(group, password, peers, config, (guard_username, guard_password))
    # The survey rejects any other text, and lists the waiting nodes.
    with contextlib.suppress(UsageError, ValueError):
        (node,) = parse_peers(node)

    question = f"Restart the store from {node}, and lose writes that only other nodes have?"

    async def confirm() -> str:
        from ddq.node.first_start import requests as first  # noqa: PLC0415 - loaded when used
        from ddq.node.guard import requests  # noqa: PLC0415 - loaded when used

        if (found := await observe(observer)).has_terms:
            if objection := requests.objection(found, node):
                raise CommandError(objection, ExitCode.CONFLICT)
            sure(_about_unlisted(found.members, parse_peers(peers)) + question, yes=yes)
            with requesting(observer):
                return await requests.elect(observer, node)
        with requesting(observer):
            await first.check_election(gates, observer, node)
            sure(question, yes=yes)
            await first.elect(gates, observer, node)
        return node

    elected = guarded(confirm())
    if elected != node:
        output.say(f"{elected} has newer data than {node}")
    output.say(f"the store restarts from the data of {elected}; the other nodes will copy it")


def _about_unlisted(members: Collection[str], peers: Collection[str]) -> str:
    """Return a warning about the members that an election can remove, or an empty string."""
    if not peers or not set(peers) < set(members):
        return ""
    unlisted = ", ".join(at for at in members if at not in peers)
    return f"The election can remove the data nodes that --peers omits: {unlisted}. "


def _show(survey: Survey) -> None:
    from ddq.node.position import State  # noqa: PLC0415 - loaded when used

    output.table(
        ("node", "state", "calls>", "last write", "was"),
        (
            (node, report.value, None, None, None)
            if isinstance(report, State)
            else (node, "waiting, empty" if report.empty else "waiting", *_cells(report))
            for node, report in survey.reports.items()
        ),
    )
    if survey.master:
        output.say(f"The Sentinels name {survey.master} as master.")


def _cells(position: Position) -> tuple[int, str, str]:
    was = "master" if position.master_since_ms else "unknown"
    return (
        position.calls_count,
        _time(position.last_write_ms) if position.last_write_ms else "-",
        f"replica of {position.followed}" if position.followed else was,
    )


def _time(time_ms: int) -> str:
    return str(output.plain(datetime.fromtimestamp(time_ms / 1_000, UTC)))


app.command("status")(configured(status, flag="--ddq-config"))
app.command("elect")(configured(elect, flag="--ddq-config"))
