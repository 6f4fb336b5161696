"""Explains a failed connection whose cause is the form of the address.

gRPC decides which addresses work, so this module rejects none.
"""

from __future__ import annotations

import ipaddress
import re

_PORT_MAX = 65_535
_LISTS = {"ipv4": "ipv4:IP:PORT,IP:PORT", "ipv6": "ipv6:[IP]:PORT,[IP]:PORT"}
_WITHOUT_HOST = frozenset({"unix", "unix-abstract", "vsock", "xds", "google-c2p"})


def address_mistake(address: str) -> str | None:
    """Return what is wrong with the form of an address and what to write, or None."""
    scheme, _, rest = address.partition(":")
    if scheme in _WITHOUT_HOST:
        return None
    if not re.fullmatch(r"\S+", address):
        return f"the address {address!r} is empty or has white space; write HOST:PORT"
    if scheme in _LISTS:
        wrong = [each for each in rest.lstrip("/").split(",") if each and not _is_ip(each, scheme)]
        forms = f"{_LISTS[scheme]}, or a single HOST:PORT"
        return f"{wrong[0]} is not an {scheme} address and port; write {forms}" if wrong else None
    return _host_mistake(re.sub(r"^dns:(//[^/]*/|/(?!/))?", "", address))


def _host_mistake(target: str) -> str | None:
    if "/" in target:
        return (
            "the address cannot be a URL or a bare path; write HOST:PORT, or unix:PATH for a socket"
        )
    if "," in target:
        return f"write several servers as {_LISTS['ipv4']}, or give them one DNS name"
    _, colon, port = target.rpartition(":")
    if colon and port.isdecimal() and not _is_port(port):
        return f"the port must be 1 to {_PORT_MAX}"
    return None


def _is_ip(entry: str, scheme: str) -> bool:
    host, _, port = entry.rpartition(":")
    try:
        return scheme == f"ipv{ipaddress.ip_address(host.strip('[]')).version}" and _is_port(port)
    except ValueError:
        return False


def _is_port(text: str) -> bool:
    return 0 < int(text) <= _PORT_MAX
