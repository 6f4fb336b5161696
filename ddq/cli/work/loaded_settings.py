"""Combine the command's connection settings with those that an import loads, as from .env."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import typer

from ddq.cli.common.exits import UsageError
from ddq.cli.common.options import parse_address
from ddq.cli.work.identity_check import is_rejected
from ddq.client import Access, AccessError
from ddq.client.access import VARIABLES
from ddq.config import DEFAULT_ADDRESS
from ddq.paths import expand_path

if TYPE_CHECKING:
    from ddq.app import App

_VARIABLES = {"address": "DDQ_ADDRESS", **VARIABLES}
_EXPLICIT = {"COMMANDLINE", "DEFAULT_MAP"}
_TOKEN, _CERTIFICATE = {"token", "token_file"}, {"tls_cert", "tls_key"}


class LoadedSettings:
    """The DDQ_ variables that the import of the Apps has changed.

    Args:
        before: the environment before the import.
    """

    def __init__(
        self, before: Mapping[str, str], apps: Sequence[App], context: typer.Context
    ) -> None:
        self._context = context
        self._apps = apps
        self._of_apps: set[str] = set()
        if all(app.address is not None for app in apps) and not has_flag(context, "address"):
            self._of_apps.add("address")
        if all(app.access is not None for app in apps) and not has_flag(context, *VARIABLES):
            self._of_apps.update(VARIABLES)
        self._loaded = {
            name: value
            for name, variable in _VARIABLES.items()
            if (value := os.environ.get(variable, "")) != before.get(variable, "")
            and name not in self._of_apps
        }
        self._used = {name for name in self._loaded if not is_explicit(context, name)}
        self._notes: list[str] = []

    def apply(self, address: str, access: Access) -> tuple[str, Access]:
        """Return the command's address and access, with the loaded settings that apply."""
        self._ignore_other_address(address, access)
        replaced = self._ignore_other_identity(address, access)
        loaded = self._with_used(address, access)
        if replaced and self._is_rejected(*loaded):
            # A .env file that overrides the environment may hold the token of the web processes.
            self._ignore(replaced, "but which the server rejects for this worker")
            return self._with_used(address, access)
        return loaded

    def _is_rejected(self, address: str, access: Access) -> bool:
        if "address" in self._of_apps:
            address = self._apps[0].address or address
        return is_rejected(address, access, [app.topic for app in self._apps])

    def _with_used(self, address: str, access: Access) -> tuple[str, Access]:
        names = self._used - {"address"}
        try:
            if "address" in self._used:
                address = parse_address(self._loaded["address"] or DEFAULT_ADDRESS)
            loaded = Access.from_environment({VARIABLES[key]: self._loaded[key] for key in names})
        except (AccessError, typer.BadParameter) as error:
            raise UsageError(f"the application has set an invalid DDQ_ variable: {error}") from None
        access = replace(access, **{name: getattr(loaded, name) for name in names})
        return address, replace(access, token=None) if access.token_file else access

    def describe(self, access: Access) -> list[str]:
        """Return the start message's lines about the origin of the address and the identity."""
        identity = [
            f"{'token' if name in _TOKEN else 'certificate'} from {self._origin(name)}"
            for name in ("token", "token_file", "tls_cert")
            if getattr(access, name)
        ]
        if not (identity or self._loaded):
            return []
        who = "; ".join(identity) or "no token or certificate"
        return [f"address from {self._origin('address')}; {who}", *self._notes]

    def _ignore_other_address(self, address: str, access: Access) -> None:
        other = self._loaded.get("address")
        if not other or "address" in self._used or _servers(address) <= _servers(other):
            return
        names = {*VARIABLES}
        if (access.token or access.token_file) and not (access.uses_tls or access.plain_token):
            # The command's token would otherwise lose its encryption.
            names -= {"tls", "tls_ca"}
        self._ignore(names, f"for {other}")

    def _ignore_other_identity(self, address: str, access: Access) -> set[str]:
        """Return the variables that replace the command's identity at the same address."""
        given = {name for name in _TOKEN | _CERTIFICATE if getattr(access, name)}
        overwritten = given & self._used
        if "address" not in self._used and not self._is_address_of_apps(address):
            overwritten = set()
        if own := given - overwritten - {"tls_key"}:
            # A server judges a call by its token, so a certificate only adds transport to a token.
            names = _TOKEN | _CERTIFICATE if "tls_cert" in own else _TOKEN
            self._ignore(names - overwritten, "although the command has its own identity")
        if not overwritten or "address" in self._used:
            return set()
        return _TOKEN | (_CERTIFICATE if overwritten & _CERTIFICATE else set())

    def _is_address_of_apps(self, address: str) -> bool:
        """Return whether the Apps' producers use this address, or name none."""
        if "address" in self._of_apps:
            return True
        named = [app.address or os.environ.get("DDQ_ADDRESS") for app in self._apps]
        return all(_servers(address) <= _servers(each) for each in named if each)

    def _ignore(self, names: set[str], circumstance: str) -> None:
        if variables := ", ".join(sorted(VARIABLES[name] for name in names & self._used)):
            self._notes.append(
                f"ignoring {variables}, which the application loaded {circumstance}; "
                "to use such a variable, set it for the command"
            )
        self._used -= names

    def _origin(self, name: str) -> str:
        if name in self._of_apps:
            return "the App's arguments"
        if name in self._used:
            return f"{_VARIABLES[name]}, loaded by the application"
        flag = f"--{name.replace('_', '-')}"
        origins = {"COMMANDLINE": flag, "DEFAULT_MAP": "--config", "DEFAULT": "the default"}
        return origins.get(_source(self._context, name) or "", _VARIABLES[name])


def has_flag(context: typer.Context, *parameters: str) -> bool:
    """Return whether the command line gives any of these parameters."""
    return any(_source(context, name) == "COMMANDLINE" for name in parameters)


def is_explicit(context: typer.Context, parameter: str) -> bool:
    """Return whether the command line or --config gives a parameter."""
    return _source(context, parameter) in _EXPLICIT


def _source(context: typer.Context, parameter: str) -> str | None:
    """Return the origin of a parameter's value. DEFAULT_MAP stands for the --config file."""
    source = context.get_parameter_source(parameter)
    return None if source is None else source.name


def _servers(address: str) -> set[str]:
    """Return the servers of an address or a list, with one text for their common spellings."""
    if address.startswith("unix:"):
        return {os.path.realpath(expand_path(address.removeprefix("unix:").removeprefix("//")))}
    servers = re.sub(r"^(dns|ipv4|ipv6):(///)?", "", address.lower()).split(",")
    return {re.sub(r"^(127\.0\.0\.1|\[::1\]):", "localhost:", each) for each in servers}
