"""Gives each IP address one spelling, so that addresses can be compared."""

import socket


def canonical_host(host: str) -> str:
    """Return an IPv6 address as Valkey and Redis spell it, and any other host unchanged."""
    if ":" not in host:
        return host
    try:
        return socket.inet_ntop(socket.AF_INET6, socket.inet_pton(socket.AF_INET6, host))
    except (OSError, ValueError):
        return host
