"""Reads the broker's URL and the transport options."""

import ipaddress
import logging
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

UNREAD_S = 86_400.0
"""Results are kept at least so long while nobody can tell whether their thread has ended."""

log = logging.getLogger("ddq.celery")

DEFAULT_PORT = 50051
HUNG_LEASES_COUNT = 4
"""The default of ``hung_s``, in leases."""
_RANGES = {"timeout_s": (0.1, 600), "lease_s": (1, 43_200), "hung_s": (1, 2_592_000)}
_KOMBU_OPTIONS = {
    *("max_retries", "interval_start", "interval_step", "interval_max", "retry_errors"),
    *("errback", "on_revive", "callback", "connect_retries_timeout"),
}
"""Kombu keeps its retry policy among the transport options."""
_SSL_NAMES = {"ca_certs": "tls_ca", "certfile": "tls_cert", "keyfile": "tls_key"}
_warned: dict[str, object] = {}


@dataclass(frozen=True)
class Settings:
    """The settings of a helper process.

    Attributes:
        access: arguments of ``ddq.client.Access``, which replace those of the environment.
        hung_s: the time after which a worker that reads no message loses its waiting tasks.
    """

    address: str
    namespace: str
    timeout_s: float = 15.0
    lease_s: float = 60.0
    access: tuple[tuple[str, Any], ...] = field(default=(), repr=False)
    hung_s: float = HUNG_LEASES_COUNT * lease_s


def warn_once(text: str) -> None:
    """Log a warning, at most once in a process."""
    claim = object()
    # Atomic, so only one of several threads logs the text.
    if _warned.setdefault(text, claim) is claim:
        log.warning(text)


def settings_of(connection: Any) -> Settings:
    """Return the settings of a Kombu connection, or raise ValueError."""
    namespace = (connection.virtual_host or "").strip("/") or "celery"
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]{0,31}", namespace):
        raise ValueError(
            f"broker_url: the namespace {namespace!r} is invalid; give up to 32 letters, digits, "
            "- and _, as in ddq://127.0.0.1:50051/shop"
        )
    options = connection.transport_options
    for name in sorted(options.keys() - {*_RANGES, "access", *_KOMBU_OPTIONS}):
        warn_once(
            f"broker_transport_options: ddq ignores {name}; it has {', '.join(_RANGES)} and access"
        )
    numbers = {name: _number(name, options[name]) for name in _RANGES.keys() & options.keys()}
    numbers.setdefault("hung_s", HUNG_LEASES_COUNT * numbers.get("lease_s", Settings.lease_s))
    access = _access(connection)
    return Settings(_address(connection), namespace, access=tuple(access.items()), **numbers)


def _number(name: str, value: object) -> float:
    least, most = _RANGES[name]
    number = value if isinstance(value, int | float) and not isinstance(value, bool) else math.nan
    if not least <= number <= most:
        raise ValueError(
            f"broker_transport_options: {name} is {value!r}; give a number from {least} to {most}"
        )
    return number


def _address(connection: Any) -> str:
    """Return the server, or all servers of a list of URLs, as the address of a ddq client."""
    servers = [(connection.hostname or "localhost", connection.port)]
    if len(connection.alt) > 1:
        urls = (urlsplit(each if "://" in each else f"//{each}") for each in connection.alt)
        servers = [(url.hostname or "", url.port) for url in urls]
    targets = [
        f"{f'[{host}]' if ':' in host else host}:{port or DEFAULT_PORT}" for host, port in servers
    ]
    if len(servers) == 1:
        return targets[0]
    try:
        (version,) = {ipaddress.ip_address(host).version for host, _ in servers}
    except ValueError:
        raise ValueError(
            "broker_url: a list of ddq servers needs IP addresses of one version; give those, or "
            "one DNS name that has the addresses of all servers"
        ) from None
    return f"ipv{version}:{','.join(targets)}"


def _access(connection: Any) -> dict[str, Any]:
    access: dict[str, Any] = {"tls": True} if connection.ssl else {}
    for name, value in connection.ssl.items() if isinstance(connection.ssl, Mapping) else ():
        if own_name := _SSL_NAMES.get(name.removeprefix("ssl_")):
            access[own_name] = value
        else:
            warn_once(f"broker_use_ssl: ddq ignores {name}, and always checks the certificate")
    if connection.password:
        access["token"] = connection.password
    given = connection.transport_options.get("access", {})
    if not isinstance(given, Mapping):
        raise ValueError(  # noqa: TRY004 - like every other wrong setting
            'broker_transport_options: access must be a dict, such as {"token_file": "web.token"}'
        )
    access |= given
    return {
        name: each if isinstance(each, bool | None) else str(each) for name, each in access.items()
    }
