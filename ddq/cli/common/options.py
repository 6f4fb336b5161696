"""Flags that commands share; those of the settings are in ddq/cli/common/settings_flags.py."""

from __future__ import annotations

import re
from datetime import datetime, timedelta
from typing import Annotated, Any

import typer

from ddq.base.paths import expand_path
from ddq.cli.common.durations import parse_attempts, parse_span, parse_time
from ddq.config import TARGET

_TARGET = re.compile(TARGET)


def parse_address(text: str) -> str:
    """HOST:PORT or a target with a scheme; BadParameter if it is neither."""
    # Without a port gRPC would silently take 443.
    match = _TARGET.fullmatch(text)
    is_port = match is not None and int(match["port"] or 0) <= 65_535
    # Bytes of another encoding are not printable either; gRPC would fail on them.
    if not is_port or not text.isprintable():
        raise typer.BadParameter(f"invalid address {text!r}; expected HOST:PORT")
    socket = re.fullmatch(r"unix:(?://)?(~.*)", text)
    return text if socket is None else f"unix:{expand_path(socket[1])}"


Address = Annotated[
    str,
    typer.Option(
        "--address",
        "-a",
        envvar="DDQ_ADDRESS",
        metavar="HOST:PORT",
        help="Address of the server.",
        parser=parse_address,
    ),
]
Timeout = Annotated[
    timedelta,
    typer.Option(
        "--timeout",
        metavar="DURATION",
        help="Time limit of each request, including retries.",
        parser=parse_span,
        show_default="15s",
        rich_help_panel="Connection",
    ),
]
DEFAULT_TIMEOUT = timedelta(seconds=15)

Json = Annotated[
    bool,
    typer.Option(
        "--json", help="Print JSON; lists of tasks, topics or tokens have one object per line."
    ),
]
Utf8 = Annotated[
    bool,
    typer.Option("--utf8", help="With --json: print UTF-8 payloads as text instead of base64."),
]
Delay = Annotated[
    timedelta | None,
    typer.Option(
        "--delay",
        metavar="DURATION",
        help="Make the task due after this delay, such as 250ms, 90s, 1h30m or 2d.",
        parser=parse_span,
    ),
]
At = Annotated[
    datetime | None,
    typer.Option(
        "--at",
        metavar="TIME",
        help="Make the task due at this ISO 8601 time. Without an offset it is local time.",
        parser=parse_time,
    ),
]
MaxAttempts = Annotated[
    int | None,
    typer.Option(
        "--max-attempts",
        metavar="COUNT",
        help="Attempts before a failing task is dead: 1 to 10000, or unlimited.",
        parser=parse_attempts,
    ),
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


def span_option(
    *names: str,
    help: str,  # noqa: A002
    show_default: str | bool = True,
    panel: str | None = None,
) -> Any:
    """A flag that takes a duration."""
    return typer.Option(
        *names,
        metavar="DURATION",
        help=help,
        parser=parse_span,
        show_default=show_default,
        rich_help_panel=panel,
    )


_BACKOFF = "Retry backoff"
InitialBackoff = Annotated[
    timedelta | None,
    span_option("--initial-backoff", help="Delay before the first retry.", panel=_BACKOFF),
]
MaxBackoff = Annotated[
    timedelta | None,
    span_option("--max-backoff", help="Maximum delay between retries.", panel=_BACKOFF),
]
Multiplier = Annotated[
    float | None,
    typer.Option(
        help="Factor by which the retry delay grows after each failure.", rich_help_panel=_BACKOFF
    ),
]
Jitter = Annotated[
    float | None,
    typer.Option(
        help="Maximum random addition to a retry delay, as a fraction from 0 to 1.",
        rich_help_panel=_BACKOFF,
    ),
]
