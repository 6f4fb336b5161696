"""The flags of commands that talk to a server: TLS, the client's certificate and its token."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any

import typer

from ddq.cli.common.exits import UsageError
from ddq.cli.common.signatures import keyword, parameters_of, with_parameters
from ddq.client import Access, AccessError
from ddq.client.access import VARIABLES

_PANEL = "Connection"


@dataclass(frozen=True, slots=True)
class _Flag:
    annotation: Any
    names: tuple[str, ...]
    help: str
    default: Any = None


_FLAGS = {
    "tls": _Flag(
        bool, ("--tls",), "Connect with TLS, trusting the system's certificate authorities.", False
    ),
    "tls_ca": _Flag(
        str | None,
        ("--tls-ca",),
        "CA certificates (PEM) to trust instead of the system's. Implies --tls.",
    ),
    "tls_cert": _Flag(str | None, ("--tls-cert",), "Client certificate (PEM). Implies --tls."),
    "tls_key": _Flag(
        str | None,
        ("--tls-key",),
        "Private key (PEM) for --tls-cert, unless that file contains it.",
    ),
    "token_file": _Flag(
        str | None,
        ("--token-file",),
        "File with the access token. Alternatively, put the token in DDQ_TOKEN.",
    ),
    "plain_token": _Flag(
        bool, ("--plain-token",), "Allow sending the token to a remote server without TLS.", False
    ),
}
"""There is none for the token itself: command lines can be read by every user of the machine."""


def with_access(command: Callable[..., Any]) -> Callable[..., Any]:
    """Gives a command with an argument ``access: Access`` the flags that it is made of."""

    @functools.wraps(command)
    def wrapper(**given: Any) -> Any:
        named = {name: given.pop(name) for name in _FLAGS}
        try:
            if token := os.environ.get(VARIABLES["token"]):
                # A file that is named counts for more than the environment.
                named["token"] = None if named["token_file"] else token
            access = Access(**named)
            access.credentials()
        except AccessError as error:
            raise UsageError(_as_flags(str(error))) from None
        return command(access=access, **given)

    flags = [
        keyword(
            name,
            Annotated[
                flag.annotation,
                typer.Option(
                    *flag.names,
                    envvar=VARIABLES[name],
                    metavar=None if flag.annotation is bool else "FILE",
                    help=flag.help,
                    rich_help_panel=_PANEL,
                ),
            ],
            flag.default,
        )
        for name, flag in _FLAGS.items()
    ]
    own = [each for name, each in parameters_of(command).items() if name != "access"]
    return with_parameters(wrapper, [*own, *flags])


def _as_flags(text: str) -> str:
    return re.sub(
        r"\b(?:" + "|".join(_FLAGS) + r")\b(?=[ ;,)])", lambda name: _FLAGS[name[0]].names[0], text
    )
