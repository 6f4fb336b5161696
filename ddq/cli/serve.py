"""ddq dev and ddq serve: a server in this process."""

from __future__ import annotations

import contextlib
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from ddq import __version__
from ddq.cli.common.exits import reject_on_windows
from ddq.cli.common.options import parse_address
from ddq.cli.common.output import say
from ddq.cli.common.settings_flags import configured
from ddq.cli.running import (
    Format,
    Level,
    LogFormat,
    LogLevel,
    MetricsListen,
    Processes,
    StoreLocation,
    log_version,
    metrics_note,
    metrics_url,
    run_until_stopped,
)
from ddq.config import DEFAULT_ADDRESS, DEFAULT_CONSOLE, Settings

if TYPE_CHECKING:
    # Else commands which only talk to a server would load one.
    from ddq.server import ServerInfo, ServerOptions

Listen = Annotated[
    str,
    typer.Option(
        "--listen",
        "-l",
        envvar="DDQ_LISTEN",
        metavar="HOST:PORT",
        help="Address to listen on; port 0 picks a free port.",
        parser=parse_address,
    ),
]


@configured
def dev(
    settings: Settings,
    data: Annotated[
        Path,
        typer.Option(
            "--data",
            "-d",
            envvar="DDQ_DATA",
            metavar="FOLDER",
            help="Folder in which tasks are stored across restarts.",
        ),
    ] = Path("ddq-data"),
    listen: Listen = DEFAULT_ADDRESS,
    metrics_listen: MetricsListen = None,
    log_level: Level = LogLevel.WARNING,
    log_format: Format = LogFormat.CONSOLE,
) -> None:
    """Run a server, a scheduler and an embedded store for local development.

    Stop it with Ctrl-C. Tasks are kept in the data folder for the next start.
    """
    reject_on_windows("`ddq dev`")
    say(f"ddq {__version__}: starting a server, a scheduler and an embedded store …")

    def ready(info: ServerInfo) -> None:
        program = _program()
        address = info.address.replace("0.0.0.0:", "127.0.0.1:")  # no client can connect to that
        where = "" if address == DEFAULT_ADDRESS else f" --address {address}"
        metrics = f"  metrics  {metrics_url(info.metrics, settings)}\n" if info.metrics else ""
        sys.stdout.write(
            f"  address  {info.address}\n"
            f"  data     {data} (kept across restarts)\n"
            f"{metrics}"
            "\n"
            "Ready; Ctrl-C stops it. Try, in another terminal:\n"
            "\n"
            f"  {program} enqueue hello 'hello, world' --delay 5s{where}\n"
            f"  {program} work hello --print --count 1{where}\n"
            "\n"
            f"For the web console, run this and open http://{DEFAULT_CONSOLE}/ in a browser:\n"
            "\n"
            f"  {program} console{where}\n"
            "\n"
        )
        sys.stdout.flush()

    from ddq.server import ServerOptions  # noqa: PLC0415 - loaded when used

    options = ServerOptions(
        listen, f"embedded:{data}", True, settings=settings, metrics_listen=metrics_listen
    )
    _serve(options, log_level, log_format, ready)
    say("Stopped.")


@configured
def serve(
    settings: Settings,
    store: StoreLocation,
    listen: Listen = DEFAULT_ADDRESS,
    scheduler: Annotated[
        bool | None,
        typer.Option(
            envvar="DDQ_SCHEDULER",
            help="Also run a scheduler, so that no separate `ddq scheduler` is needed.",
            show_default="only with an embedded store",
        ),
    ] = None,
    processes: Processes = 1,
    metrics_listen: MetricsListen = None,
    log_level: Level = LogLevel.INFO,
    log_format: Format = LogFormat.CONSOLE,
) -> None:
    """Run a server on your Valkey or Redis store.

    Any number of servers can share a store. Each store also needs at least one scheduler: run `ddq
    scheduler`, or give a server --scheduler.
    """
    reject_on_windows("`ddq serve`")
    if processes > 1:
        from ddq.cli.multiprocess import run_several  # noqa: PLC0415 - loaded when used

        def all_ready(info: dict[str, Any], metrics: str | None) -> None:
            say(
                f"ddq {__version__} on {info['address']} in {processes} processes, "
                f"store {info['store']}{metrics_note(metrics, settings)}"
            )

        run_several(
            "serve", processes, {"store": store, "scheduler": scheduler}, settings,
            listen=listen, metrics_listen=metrics_listen, log_level=log_level,
            log_format=log_format, ready=all_ready,
        )  # fmt: skip
        return

    from ddq.server import ServerOptions  # noqa: PLC0415 - loaded when used

    def ready(info: ServerInfo) -> None:
        log_version()
        say(
            f"ddq {__version__} on {info.address}, store {info.store}"
            + metrics_note(info.metrics, settings)
        )

    options = ServerOptions(
        listen, store, scheduler, settings=settings, metrics_listen=metrics_listen
    )
    _serve(options, log_level, log_format, ready)


def _serve(
    options: ServerOptions,
    log_level: LogLevel,
    log_format: LogFormat,
    ready: Callable[[ServerInfo], None],
) -> None:
    from ddq.server import run_server  # noqa: PLC0415 - loaded when used

    run_until_stopped(
        lambda stop: run_server(options, stop=stop, on_ready=ready), log_level, log_format
    )


def _program() -> str:
    """How to call ddq from where the person is: not every environment is on the PATH."""
    if shutil.which("ddq"):
        return "ddq"
    here = Path(sys.argv[0]).absolute()
    with contextlib.suppress(ValueError):
        return str(here.relative_to(Path.cwd()))
    return str(here)
