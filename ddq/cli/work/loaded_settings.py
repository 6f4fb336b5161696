"""The address and credentials of ``ddq work``, with those that an import loads, as from .env."""

from __future__ import annotations

import os
from dataclasses import replace

import typer

from ddq.cli.common.exits import UsageError
from ddq.cli.common.options import parse_address
from ddq.client import Access, AccessError
from ddq.client.access import VARIABLES
from ddq.config import DEFAULT_ADDRESS

_VARIABLES = {"address": "DDQ_ADDRESS", **VARIABLES}
_TOKEN, _CERTIFICATE = {"token", "token_file"}, {"tls_cert", "tls_key"}


class LoadedSettings:
    """Connects the Apps of this process. Create it before they are imported."""

    def __init__(self, context: typer.Context, address: str, access: Access) -> None:
        self._context, self._address, self._access = context, address, access
        self._before = dict(os.environ)
        self._environment = os.environ
        self.has_access_flag = has_flag(context, *VARIABLES)

    def freeze(self) -> None:
        """Ignore later changes of the environment, which the worker's connection would miss."""
        self._environment = {**os.environ}  # type: ignore[assignment]

    def of_app(self, address: str | None, access: Access | None) -> tuple[str, Access]:
        """Return the address and access of an App that was created with these arguments."""
        own_address, own_access = self.of_command()
        if address and address != own_address:
            return address, access or Access.from_environment()
        if access is None or (self.has_access_flag and not address):
            return own_address, own_access
        return own_address, access

    def of_command(self) -> tuple[str, Access]:
        """Return the command's address and access, with the loaded variables that apply."""
        address, loaded = self._address, self._loaded()
        names = loaded.keys() - self.ignored() - {"address"}
        try:
            if "address" in loaded and not is_explicit(self._context, "address"):
                address = parse_address(loaded["address"] or DEFAULT_ADDRESS)
            found = Access.from_environment({VARIABLES[name]: loaded[name] for name in names})
        except (AccessError, typer.BadParameter) as error:
            raise UsageError(f"the application has set an invalid DDQ_ variable: {error}") from None
        access = replace(self._access, **{name: getattr(found, name) for name in names})
        return address, replace(access, token=None) if access.token_file else access

    def ignored(self) -> set[str]:
        """Return the loaded credentials that are for another server, or that the command has."""
        loaded = self._loaded()
        names = loaded.keys() - {"address"}
        named = loaded.get("address")
        is_other_server = bool(named) and named != self._address
        if is_other_server and is_explicit(self._context, "address"):
            return names
        ignored = {name for name in names if is_explicit(self._context, name)}
        own = {name for name in _TOKEN | _CERTIFICATE if getattr(self._access, name)}
        kept = own - (names - ignored)
        if "tls_cert" in kept:
            ignored |= names & (_TOKEN | _CERTIFICATE) - own
        elif kept & _TOKEN:
            # A server judges a call by its token, so a certificate only adds transport to it.
            ignored |= names & _TOKEN
        return ignored

    def _loaded(self) -> dict[str, str]:
        return {
            name: value
            for name, variable in _VARIABLES.items()
            if (value := self._environment.get(variable, "")) != self._before.get(variable, "")
        }


def has_flag(context: typer.Context, *parameters: str) -> bool:
    """Return whether the command line gives any of these parameters."""
    return any(_source(context, name) == "COMMANDLINE" for name in parameters)


def is_explicit(context: typer.Context, parameter: str) -> bool:
    """Return whether the command line or --config gives a parameter."""
    return _source(context, parameter) in {"COMMANDLINE", "DEFAULT_MAP"}


def _source(context: typer.Context, parameter: str) -> str | None:
    source = context.get_parameter_source(parameter)
    return None if source is None else source.name
