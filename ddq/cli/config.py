"""ddq config: what the flags, the environment and the configuration file come to."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Annotated, Any

import typer

from ddq.cli.common.exits import UsageError, complain
from ddq.cli.common.options import Json
from ddq.cli.common.output import emit, say, table
from ddq.cli.common.settings_flags import configured
from ddq.config import Configuration, StartupError, setting_specs

app = typer.Typer(
    help="Validate the configuration, or show each value and its source.",
)
Store = Annotated[
    str | None,
    typer.Option("--store", "-s", envvar="DDQ_STORE", metavar="URL", help="URL of the store."),
]
MASK = "********"


@app.command()
@configured
def check(configuration: Configuration, store: Store = None) -> None:
    """Validate the configuration without starting a server.

    Reads the same flags, environment variables and file as `ddq serve`. Prints each problem, and
    exits with status 2 if there is any.
    """
    from ddq.access import AccessControl, CertificateFiles, check_exposure  # noqa: PLC0415 - loads gRPC
    from ddq.base.config_loader import misspelled_variables  # noqa: PLC0415 - loads pydantic
    from ddq.store.runtime.lifecycle import check_options  # noqa: PLC0415 - loads the store

    settings = configuration.settings
    listen, metrics_listen = map(configuration.value, ("listen", "metrics_listen"))
    # Without a store it is a configuration for `ddq dev`.
    url = store if store is not None else f"embedded:{configuration.value('data')}"
    problems = misspelled_variables(os.environ)
    # What a server does before it listens.
    checks: tuple[Callable[[], object], ...] = (
        lambda: check_options(settings, url),
        lambda: check_exposure(settings, listen=listen, metrics_listen=metrics_listen),
        lambda: CertificateFiles.of(settings),
        lambda: AccessControl.of(settings),
    )
    for check_part in checks:
        try:
            check_part()
        except StartupError as error:
            problems.append(str(error))
    if not problems:
        say("The configuration is valid.")
        return
    for problem in problems[:-1]:
        complain(problem)
    raise UsageError(problems[-1])


@app.command()
@configured
def show(configuration: Configuration, store: Store = None, json: Json = False) -> None:
    """Show each setting, its value and its source: flag, environment, file or default.

    Passwords are not shown.
    """
    del store  # it is part of the configuration
    rows = [
        (name, shown(configuration, name), configuration.origins[name].value)
        for name in sorted(setting_specs())
    ]
    if json:
        emit({name: {"value": value, "source": source} for name, value, source in rows})
    else:
        table(
            ["setting", "value", "source"], [(name, _text(v), source) for name, v, source in rows]
        )


def shown(configuration: Configuration, name: str) -> Any:
    """A value that may be printed: the store's URL has no passwords, other secrets are masked."""
    from ddq.store.topology import StoreUrlError, parse_store_url  # noqa: PLC0415 - loads the store

    value = configuration.value(name)
    if not value or not setting_specs()[name].metadata["secret"]:
        return value
    if name == "store":
        try:
            return str(parse_store_url(value))
        except StoreUrlError:
            # It may hold a password at an unexpected place.
            return MASK
    return MASK


def _text(value: Any) -> str:
    if value is None:
        return "-"
    return str(value).lower() if isinstance(value, bool) else str(value)
