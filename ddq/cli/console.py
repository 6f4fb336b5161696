"""ddq console: pages for operators in a browser."""

from __future__ import annotations

import importlib.util
from typing import Annotated

import typer

from ddq import __version__
from ddq.base.extras import install_command
from ddq.cli.common.access import with_access
from ddq.cli.common.exits import CommandError
from ddq.cli.common.options import Address, parse_address
from ddq.cli.common.output import say
from ddq.cli.common.settings_flags import configured
from ddq.cli.running import Format, Level, LogFormat, LogLevel, run_until_stopped
from ddq.client import Access
from ddq.config import DEFAULT_ADDRESS, DEFAULT_CONSOLE

_PACKAGES = ("jinja2", "starlette", "uvicorn")


@configured
@with_access
def console(
    access: Access,
    address: Address = DEFAULT_ADDRESS,
    listen: Annotated[
        str,
        typer.Option(
            "--listen",
            "-l",
            envvar="DDQ_CONSOLE_LISTEN",
            metavar="HOST:PORT",
            help="Address that the console listens on; port 0 picks a free port.",
            parser=parse_address,
        ),
    ] = DEFAULT_CONSOLE,
    tls_server_cert: Annotated[
        str,
        typer.Option(
            envvar="DDQ_TLS_SERVER_CERT",
            metavar="FILE",
            help="The console's certificate (PEM). Enables HTTPS.",
        ),
    ] = "",
    tls_server_key: Annotated[
        str,
        typer.Option(
            envvar="DDQ_TLS_SERVER_KEY",
            metavar="FILE",
            help="Private key (PEM) for --tls-server-cert, unless that file contains it.",
        ),
    ] = "",
    insecure: Annotated[
        bool,
        typer.Option(
            "--insecure/--no-insecure",
            envvar="DDQ_INSECURE",
            help="Accept remote browsers without HTTPS or sign-in. Use it only if a proxy or "
            "firewall protects the port.",
        ),
    ] = False,
    log_level: Level = LogLevel.INFO,
    log_format: Format = LogFormat.CONSOLE,
) -> None:
    """Serve a web console to inspect topics and to cancel, reschedule or redrive tasks.

    If the server requires tokens, each user signs in with their own token and gets its permissions.
    The token given to this command is used only to collect data for the charts.
    """
    if any(importlib.util.find_spec(name) is None for name in _PACKAGES):
        raise CommandError(f"the console needs more packages: {install_command('console')}")
    from ddq.ops.console.server import ConsoleOptions, run_console  # noqa: PLC0415 - loaded when used

    options = ConsoleOptions(listen, address, access, tls_server_cert, tls_server_key, insecure)
    run_until_stopped(
        lambda stop: run_console(
            options,
            stop=stop,
            on_ready=lambda url: say(f"ddq {__version__} console on {url}, server {address}"),
        ),
        log_level,
        log_format,
    )
