"""Node addresses, and the map from the addresses that a store announces to reachable addresses."""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass

from ddq.store.hosts import canonical_host

PORT_MAX = 65_535


@dataclass(frozen=True, slots=True, order=True)
class Node:
    """A node's address as the store announces it, before the address map is applied.

    Attributes:
        host: a host name, an IP address, or the path of a Unix socket.
        port: the TCP port; 0 for a Unix socket.
    """

    host: str
    port: int = 0

    @property
    def is_ip(self) -> bool:
        """Return whether the host is an IP address instead of a name."""
        try:
            ipaddress.ip_address(self.host)
        except ValueError:
            return False
        return True

    def __str__(self) -> str:
        if not self.port:
            return self.host
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_node(text: str, default_port: int) -> Node:
    """Parse HOST, HOST:PORT or [IPV6]:PORT.

    Raises:
        ValueError: the address is invalid. Callers include the message in their own errors.
    """
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise ValueError(f"invalid address {text!r}; expected [IPV6]:PORT")
        port_text = rest[1:] if rest else str(default_port)
    elif text.count(":") > 1:
        raise ValueError(f"address {text!r} has an invalid port, or lacks brackets: [IPV6]:PORT")
    else:
        host, colon, port_text = text.partition(":")
        port_text = port_text if colon else str(default_port)
    if not host:
        raise ValueError(f"address {text!r} lacks its host")
    if not port_text.isdecimal() or not 1 <= int(port_text) <= PORT_MAX:
        raise ValueError(f"address {text!r} has the invalid port {port_text!r}")
    return Node(host, int(port_text))


@dataclass(frozen=True, slots=True)
class AddressMap:
    """Translates the addresses that Sentinel or Cluster announces, for use behind NAT or a proxy.

    Attributes:
        entries: pairs of (announced, reachable) addresses. A pair with port 0 on both sides matches
            any port, and keeps it.
    """

    entries: tuple[tuple[Node, Node], ...] = ()

    def reach(self, node: Node) -> Node:
        """Return the address to connect to, which is ``node`` itself if no entry matches."""
        for named, reached in self.entries:
            if named == node:
                return reached
        for named, reached in self.entries:
            if not named.port and named.host == node.host:
                return Node(reached.host, node.port)
        # An entry may spell an IPv6 address differently from the store.
        for named, reached in sorted(self.entries, key=lambda entry: not entry[0].port):
            is_same_host = canonical_host(named.host) == canonical_host(node.host)
            if is_same_host and named.port in {0, node.port}:
                return Node(reached.host, reached.port or node.port)
        return node

    def __str__(self) -> str:
        return ",".join(f"{named}={reached}" for named, reached in self.entries)


def parse_address_map(text: str) -> AddressMap:
    """Parse comma-separated entries of the form HOST:PORT=HOST:PORT or HOST=HOST.

    Raises:
        ValueError: an entry is invalid. The one-line message names it and gives the valid forms.
    """
    entries: list[tuple[Node, Node]] = []
    for entry in filter(None, text.split(",")):
        named, equals, reached = entry.partition("=")
        try:
            if not equals:
                raise ValueError("it lacks its '='")
            pair = (_parse_end(named), _parse_end(reached))
        except ValueError as error:
            raise ValueError(f"address map entry {entry!r}: {error}; give {FORM}") from None
        if bool(pair[0].port) != bool(pair[1].port):
            raise ValueError(
                f"address map entry {entry!r} has one port, but needs two or none; give {FORM}"
            )
        if pair[0] in [seen for seen, _ in entries]:
            raise ValueError(f"address map has two entries for {pair[0]}; leave one out")
        entries.append(pair)
    return AddressMap(tuple(entries))


FORM = "HOST:PORT=HOST:PORT, or HOST=HOST to keep the port"


def _parse_end(text: str) -> Node:
    has_port = "]:" in text if text.startswith("[") else ":" in text
    node = parse_node(text, 1)
    return node if has_port else Node(node.host)
