"""Parses the store's URL into the kind of store, the seed nodes and the credentials."""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode

from redis.asyncio.connection import (
    AbstractConnection,
    Connection,
    SSLConnection,
    UnixDomainSocketConnection,
)
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.credentials import CredentialProvider
from redis.exceptions import AuthenticationError

from ddq.base.paths import data_folder, expand_path
from ddq.base.text import SECRET_MAX_KIB, read_pem, read_text
from ddq.store.topology.node import FORM, AddressMap, Node, parse_address_map, parse_node
from ddq.store.topology.tls import AliasedSSLConnection, share_context

FORMS = (
    "embedded:FOLDER, redis://HOST:PORT/DB, unix:///SOCKET, "
    "sentinel://HOST:PORT,HOST:PORT,HOST:PORT/MASTER, cluster://HOST:PORT,HOST:PORT; "
    "with TLS rediss://, sentinels://, clusters://"
)
DEFAULT_PORT = 6379
DEFAULT_SENTINEL_PORT = 26379

_KINDS = {
    "redis": "tcp",
    "rediss": "tcp",
    "unix": "unix",
    "sentinel": "sentinel",
    "sentinels": "sentinel",
    "cluster": "cluster",
    "clusters": "cluster",
}
_PLACES = {
    "tcp": "HOST:PORT/DB",
    "sentinel": "HOST:PORT,HOST:PORT,HOST:PORT/MASTER",
    "cluster": "HOST:PORT,HOST:PORT",
}
_URL = re.compile(
    r"[^:]*:(?://(?P<netloc>[^/?#]*))?(?P<path>[^?#]*)(?:\?(?P<query>[^#]*))?(?:#.*)?"
)
"""Splits a URL as in RFC 3986, appendix B."""
_TLS_OPTIONS = ("ca_file", "cert_file", "key_file", "check_hostname")
_OPTIONS = {
    "tcp": ("password_file",),
    "unix": ("db", "password_file"),
    "sentinel": (
        "db", "map", "password_file",
        "sentinel_username", "sentinel_password", "sentinel_password_file", "sentinel_tls",
    ),
    "cluster": ("map", "password_file"),
}  # fmt: skip


class StoreUrlError(ValueError):
    """The store's URL cannot be used; the message says what is wrong with it.

    The message quotes no part of the URL, because a typo can turn a password into any part.
    """


@dataclass(frozen=True, slots=True)
class Access:
    """The credentials and TLS settings for connecting to a store node or Sentinel.

    Attributes:
        username, password: the ACL credentials; None if not used.
        tls: whether to use TLS, and verify the server's certificate.
        ca_file: CA certificates to trust in addition to the system's.
        cert_file, key_file: the client certificate and its key; None if not used.
        check_hostname: whether the server's certificate must match the host that is connected to.
            If the store announces an IP address, a host name from the URL matches too.
        password_file: a file with the password, which is read for each new connection.
    """

    username: str | None = field(default=None, repr=False)
    password: str | None = field(default=None, repr=False)
    tls: bool = False
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    check_hostname: bool = True
    password_file: str | None = None


class _PasswordFile(CredentialProvider):
    """Reads the password whenever a connection opens, so that it can be rotated."""

    def __init__(self, username: str | None, path: str) -> None:
        self._username = username
        self._path = path

    def get_credentials(self) -> tuple[str] | tuple[str, str]:
        """Return the arguments of AUTH; raise AuthenticationError if the file has no password."""
        try:
            password = read_text(Path(self._path), SECRET_MAX_KIB).rstrip("\n")
        except OSError as error:
            cause = error.strerror or error
            raise AuthenticationError(
                f"cannot read password file {self._path!r}: {cause}"
            ) from None
        if not password:
            raise AuthenticationError(f"password file {self._path!r} is empty")
        return (self._username, password) if self._username else (password,)

    async def get_credentials_async(self) -> tuple[str] | tuple[str, str]:
        """Return the same as ``get_credentials``."""
        return self.get_credentials()


@dataclass(frozen=True, slots=True)
class StoreUrl:
    """A parsed store URL.

    Attributes:
        kind: "embedded", "unix", "tcp", "sentinel" or "cluster".
        path: the data folder (embedded) or the socket (unix).
        seeds: the addresses to contact first: the server (tcp), the Sentinels, or Cluster nodes.
        database: the database number.
        master_name: the name under which the Sentinels monitor the master.
        access: the credentials and TLS settings for the data nodes.
        sentinel_access: the credentials and TLS settings for the Sentinels.
        address_map: translates every address, both from the URL and announced by the store.
    """

    kind: str
    path: Path | None = None
    seeds: tuple[Node, ...] = ()
    database: int = 0
    master_name: str = ""
    access: Access = Access()
    sentinel_access: Access = Access()
    address_map: AddressMap = field(default_factory=AddressMap)
    _tls_names: dict[Node, list[str]] = field(
        default_factory=dict, init=False, repr=False, compare=False
    )

    def __str__(self) -> str:
        """Return the URL without passwords, for logs and messages."""
        if self.kind == "embedded":
            return f"embedded:{self.path}"
        if self.kind == "unix":
            return f"unix://{self.path}?db={self.database}"
        user = f"{quote(self.access.username, safe='')}@" if self.access.username else ""
        if user and not (self.access.password or self.access.password_file):
            # Hide a lone user name, which may be a password with the colon forgotten.
            user = "***@"
        scheme = {"tcp": "redis"}.get(self.kind, self.kind) + "s" * self.access.tls
        path = {"tcp": f"/{self.database}", "sentinel": f"/{self.master_name}"}.get(self.kind, "")
        options = urlencode(self._options(), safe="/,:=[]")
        hosts = ",".join(map(str, self.seeds))
        return f"{scheme}://{user}{hosts}{path}" + f"?{options}" * bool(options)

    def _options(self) -> list[tuple[str, str]]:
        """Return the options that differ from their defaults, except passwords."""
        given: dict[str, Any] = {
            "ca_file": self.access.ca_file or self.sentinel_access.ca_file,
            "cert_file": self.access.cert_file or self.sentinel_access.cert_file,
            "key_file": self.access.key_file or self.sentinel_access.key_file,
            "map": str(self.address_map),
            "password_file": self.access.password_file,
            "sentinel_password_file": self.sentinel_access.password_file,
        }
        if not (self.access.check_hostname and self.sentinel_access.check_hostname):
            given["check_hostname"] = "false"
        if self.kind == "sentinel":
            given["db"] = self.database or ""
            given["sentinel_username"] = self.sentinel_access.username
            if self.sentinel_access.tls != self.access.tls:
                given["sentinel_tls"] = str(self.sentinel_access.tls).lower()
        return [(name, str(value)) for name, value in given.items() if value]

    @property
    def node(self) -> Node:
        """Return the address of a store of kind "unix" or "tcp"."""
        if self.kind == "unix":
            return Node(str(self.path))
        (node,) = self.seeds
        return node

    def connector(self) -> Callable[[], AbstractConnection]:
        """Return a function that creates connections to ``self.node``; see ``connection_to``."""
        node = self.node
        return lambda: self.connection_to(node)

    def connection_to(self, node: Node) -> AbstractConnection:
        """Return an unopened connection to a data node, with the driver's retries disabled."""
        return self._connection_to(node, self.access, self.database)

    def connection_to_sentinel(self, node: Node) -> AbstractConnection:
        """Return an unopened connection to a Sentinel, with the driver's retries disabled."""
        return self._connection_to(node, self.sentinel_access, database=0)

    def _connection_to(self, node: Node, access: Access, database: int) -> AbstractConnection:
        reached, names = self.address_map.reach(node), None
        if access.tls and access.check_hostname and reached.is_ip:
            hosts = dict.fromkeys(each.host for each in (node, *self.seeds) if not each.is_ip)
            if hosts:
                names = self._tls_names.setdefault(node, [reached.host, *hosts])
        return _connection(reached, access, database, names)

    def check_files(self) -> None:
        """Check that the TLS and password files can be read.

        Raises:
            StoreUrlError: a file is missing or invalid.
        """
        for access in (self.access, self.sentinel_access):
            if access.tls:
                _check_files(access)
            if access.password_file:
                try:
                    _PasswordFile(access.username, access.password_file).get_credentials()
                except AuthenticationError as error:
                    raise StoreUrlError(str(error)) from None


def _connection(
    node: Node, access: Access, database: int, tls_names: list[str] | None = None
) -> AbstractConnection:
    common: dict[str, Any] = {
        "db": database,
        "username": access.username,
        "password": access.password,
        "socket_timeout": None,
        "retry": Retry(NoBackoff(), 0),
        "protocol": 2,
    }
    if access.password_file:
        common["credential_provider"] = _PasswordFile(common.pop("username"), access.password_file)
    if not node.port:
        return UnixDomainSocketConnection(path=node.host, **common)
    tcp: dict[str, Any] = {**common, "host": node.host, "port": node.port, "socket_keepalive": True}
    if not access.tls:
        return Connection(**tcp)
    make = partial(AliasedSSLConnection, tls_names) if tls_names else SSLConnection
    connection = make(
        ssl_ca_certs=access.ca_file,
        ssl_certfile=access.cert_file,
        ssl_keyfile=access.key_file,
        ssl_check_hostname=access.check_hostname,
        **tcp,
    )
    share_context(connection)
    return connection


def _check_files(access: Access) -> None:
    context = ssl.create_default_context()
    try:
        if access.ca_file:
            # OpenSSL would read a file of any size, and does not say what is wrong with it.
            read_pem(Path(access.ca_file))
            context.load_verify_locations(cafile=access.ca_file)
    except OSError as error:
        raise StoreUrlError(f"ca_file {access.ca_file!r} cannot be used: {error}") from None
    try:
        if access.cert_file:
            for path in filter(None, (access.cert_file, access.key_file)):
                read_pem(Path(path))
            context.load_cert_chain(access.cert_file, access.key_file)
    except OSError as error:
        key = f" with key_file {access.key_file!r}" if access.key_file else ""
        raise StoreUrlError(
            f"cert_file {access.cert_file!r}{key} cannot be used: {error}"
        ) from None


def parse_store_url(url: str, address_map: str = "") -> StoreUrl:
    """Parse a store URL.

    Args:
        address_map: additional entries for the address map of a Sentinel or Cluster URL; see
            parse_address_map.

    Raises:
        StoreUrlError: the URL is invalid. The one-line message says what is wrong.
    """
    scheme, colon, rest = url.partition(":")
    scheme = scheme.lower()
    if scheme == "embedded" and colon:
        if not rest:
            raise StoreUrlError("store URL 'embedded:' lacks its folder: embedded:FOLDER")
        try:
            return StoreUrl("embedded", path=Path(data_folder(re.sub(r"^//(?=~)", "", rest))))
        except ValueError as error:
            raise StoreUrlError(f"the store URL's folder cannot be used: {error}") from None
    if not colon or scheme not in _KINDS:
        raise StoreUrlError(f"the store URL has none of the forms {FORMS}")
    try:
        return _parse(scheme, url, address_map)
    except StoreUrlError:
        raise
    except ValueError as error:
        raise StoreUrlError(f"the store URL cannot be read: {error}") from None


def _parse(scheme: str, url: str, address_map: str) -> StoreUrl:
    kind = _KINDS[scheme]
    netloc, path, query = _split(url)
    if "@" in url and "@" not in netloc and kind != "unix":
        raise ValueError("it has a '/', '?' or '#' before its '@'; write %2F, %3F, %23")
    if "=" in netloc.rpartition("@")[2] + path and kind != "unix":
        raise ValueError("it has a '=' before its options, which begin with '?'; write %3D")
    options = _options(scheme, query)
    access = _access(scheme, netloc, options)
    if kind == "unix":
        database = _database(options.get("db"))
        return StoreUrl(kind, path=_socket_path(netloc, path), database=database, access=access)
    default_port = DEFAULT_SENTINEL_PORT if kind == "sentinel" else DEFAULT_PORT
    hosts = netloc.rpartition("@")[2]
    form = f"{scheme}://{_PLACES[kind]}"
    if not hosts or hosts.startswith(":"):
        raise ValueError(f"it lacks its host: {form}")
    seeds = _seeds(hosts, default_port)
    if kind == "tcp":
        if len(seeds) > 1:
            raise ValueError("it has several hosts; sentinel:// and cluster:// take several")
        return StoreUrl(kind, seeds=seeds, database=_database(path.strip("/")), access=access)
    if len(set(seeds)) < len(seeds):
        raise ValueError("it names a host twice")
    named = _address_map(options.get("map", ""), address_map)
    name = unquote(path.strip("/"))
    if kind == "cluster":
        if name:
            raise ValueError("it has a path after its hosts, but a Cluster has no databases")
        return StoreUrl(kind, seeds=seeds, access=access, address_map=named)
    if not name or "/" in name:
        raise ValueError(f"it lacks its master's name: {form}")
    return StoreUrl(
        kind,
        seeds=seeds,
        database=_database(options.get("db")),
        master_name=name,
        access=access,
        sentinel_access=_sentinel_access(access, options),
        address_map=named,
    )


def _socket_path(netloc: str, path: str) -> Path:
    if netloc.startswith("~") or (not netloc and path.startswith("~")):
        netloc, path = "", expand_path(netloc + path)
    if "@" in netloc and path:
        raise ValueError("unix:// takes no USER:PASSWORD@; to log in as a user, use redis://")
    if netloc or not path:
        raise ValueError("it lacks its socket: unix:///PATH/TO/SOCKET")
    return Path(path)


def _address_map(in_url: str, others: str) -> AddressMap:
    try:
        parse_address_map(in_url)
    except ValueError:
        raise ValueError(f"its map is invalid; give each address once, as {FORM}") from None
    return parse_address_map(",".join(filter(None, (in_url, others))))


def _seeds(hosts: str, default_port: int) -> tuple[Node, ...]:
    seeds = []
    for number, host in enumerate(hosts.split(","), 1):
        try:
            seeds.append(parse_node(host, default_port))
        except ValueError:
            raise ValueError(
                f"its address number {number} is not HOST, HOST:PORT or [IPV6]:PORT"
            ) from None
    return tuple(seeds)


def _split(url: str) -> tuple[str, str, str]:
    """Split a URL into its credentials and hosts, its path, and its query.

    urllib cannot do this for a list of hosts. Python 3.14 and the latest releases of 3.11 to 3.13
    reject a bracketed IPv6 address that is not the first host.
    """
    # Remove tabs and newlines, as urllib does. A URL read from a file often has them.
    match = _URL.fullmatch(re.sub(r"[\t\r\n]", "", url).strip())
    assert match is not None
    return match["netloc"] or "", match["path"], match["query"] or ""


def _options(scheme: str, query: str) -> dict[str, str]:
    kind = _KINDS[scheme]
    known = {*_OPTIONS[kind]}
    options: dict[str, str] = {}
    try:
        pairs = parse_qsl(query, strict_parsing=True)
    except ValueError:
        raise ValueError("it has an option that is not NAME=VALUE; write '&' as %26") from None
    pairs = [(name, _option_value(name, value)) for name, value in pairs]
    # The Sentinels may be behind TLS where the store is not, and both share the files.
    if scheme in {"rediss", "sentinels", "clusters"} or ("sentinel_tls", "true") in pairs:
        known |= {*_TLS_OPTIONS}
    for number, (name, value) in enumerate(pairs, 1):
        if name not in known:
            allowed = ", ".join(sorted(known))
            raise ValueError(f"its option number {number} is unknown; known: {allowed}")
        if name in options and name != "map":
            raise ValueError(f"it has option {name} twice")
        options[name] = f"{options[name]},{value}" if name in options else value
    return options


def _option_value(name: str, value: str) -> str:
    """Return an option's value with ``~`` expanded in paths, and booleans in lower case."""
    if name in {"check_hostname", "sentinel_tls"} and value.lower() in {"true", "false"}:
        return value.lower()
    return expand_path(value) if name.endswith("_file") else value


def _access(scheme: str, netloc: str, options: dict[str, str]) -> Access:
    username, _, password = netloc.rpartition("@")[0].partition(":")
    if options.get("key_file") and not options.get("cert_file"):
        raise ValueError("it has a key_file and no cert_file")
    if password and "password_file" in options:
        raise ValueError("it has a password and a password_file; give one")
    return Access(
        username=unquote(username) or None,
        password=unquote(password) or None,
        password_file=options.get("password_file"),
        tls=scheme in {"rediss", "sentinels", "clusters"},
        ca_file=options.get("ca_file"),
        cert_file=options.get("cert_file"),
        key_file=options.get("key_file"),
        check_hostname=_boolean(options, "check_hostname", default=True),
    )


def _sentinel_access(access: Access, options: dict[str, str]) -> Access:
    passwords = options.keys() & {"sentinel_password", "sentinel_password_file"}
    if len(passwords) > 1:
        raise ValueError("it has a sentinel_password and a sentinel_password_file; give one")
    if options.get("sentinel_username") and not passwords:
        raise ValueError("it has a sentinel_username and no sentinel_password")
    return Access(
        username=options.get("sentinel_username"),
        password=options.get("sentinel_password"),
        password_file=options.get("sentinel_password_file"),
        tls=_boolean(options, "sentinel_tls", default=access.tls),
        ca_file=access.ca_file,
        cert_file=access.cert_file,
        key_file=access.key_file,
        check_hostname=access.check_hostname,
    )


def _boolean(options: dict[str, str], name: str, *, default: bool) -> bool:
    value = options.get(name)
    if value not in {None, "true", "false"}:
        raise ValueError(f"its {name} is neither true nor false")
    return default if value is None else value == "true"


def _database(text: str | None) -> int:
    if not text:
        return 0
    if not text.isdecimal():
        raise ValueError("it has an invalid database number")
    return int(text)
