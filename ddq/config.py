"""Every limit, default and setting of ddq, units last.

The tables of limits and settings in docs/reference/ are generated from here, and
ddq/base/config_loader.py reads the settings from flags, the environment and a file. This module
imports no other package, because the client library imports it.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from dataclasses import Field, dataclass, field, fields
from enum import StrEnum
from typing import Any

MS_PER_SECOND = 1_000
SECOND_MS = 1_000
MINUTE_MS = 60 * SECOND_MS
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
YEAR_MS = 365 * DAY_MS
KIB = 1_024
MIB = 1_024 * KIB


class Kind(StrEnum):
    """How the text of a setting is read. A size is known by its name, which ends in ``_bytes``."""

    PLAIN = "plain"
    PATH = "path"
    DATA_FOLDER = "data folder"
    LIST = "list"


def described(
    default: Any,
    doc: str,
    *,
    least: int | None = None,
    most: int | None = None,
    choices: tuple[str, ...] = (),
    pattern: str = "",
    secret: bool = False,
    kind: Kind = Kind.PLAIN,
) -> Any:
    """A dataclass field with its sentence for the generated tables, and the values it may have.

    Args:
        least, most: bounds of a number, both included.
        choices: the only texts that are allowed; empty: any.
        pattern: a regular expression that a text has to match; empty: any text.
        secret: the value is never shown.
        kind: a path may begin with ``~``; a list is separated by commas, or is an array in TOML.
    """
    return field(
        default=default,
        metadata={
            "doc": doc,
            "least": least,
            "most": most,
            "choices": choices,
            "pattern": pattern,
            "secret": secret,
            "kind": kind,
        },
    )


UNLIMITED_ATTEMPTS = 2**32 - 1
"""A ``max_attempts`` without limit.

It is the greatest number that the field and the record hold, so the comparison "attempt >=
max_attempts" needs no special case.
"""


@dataclass(frozen=True, slots=True)
class Limits:
    """What a request may ask for. Part of the API: the same on every server."""

    topic_name_max_chars: int = described(
        128, "maximum length of a topic name; allowed characters: A-Z a-z 0-9 . _ -"
    )
    topic_uid_bytes: int = described(
        16, "size of a topic's uid, which distinguishes it from deleted topics of the same name"
    )
    task_id_max_bytes: int = described(256, "maximum size of a task id, in UTF-8")
    request_id_max_bytes: int = described(64, "maximum size of a request_id, in UTF-8")
    payload_max_bytes: int = described(1 * MIB, "maximum size of a payload")
    headers_max_count: int = described(64, "maximum number of headers per task")
    header_key_max_bytes: int = described(128, "maximum size of a header name")
    headers_max_bytes: int = described(
        16 * KIB, "maximum total size of a task's header names and values"
    )
    batch_max_items: int = described(1_000, "maximum number of items in a batch")
    batch_max_bytes: int = described(
        3 * MIB, "maximum total size of the payloads and headers in a batch"
    )
    result_max_bytes: int = described(
        64 * KIB, "maximum size of a task's result; a larger result is dropped"
    )
    error_max_bytes: int = described(
        2_048, "maximum stored size of a nack's error text; the rest is cut off"
    )
    delay_max_ms: int = described(10 * YEAR_MS, "maximum delay of a task")
    debounce_limit_min_ms: int = described(
        1, "minimum debounce_limit, the total time by which debouncing may postpone a task"
    )
    expire_after_max_ms: int = described(10 * YEAR_MS, "maximum expire_after of a task")
    key_limit_max_count: int = described(1_000, "highest key_limit of a task")
    retrieve_topics_max_count: int = described(16, "maximum number of topics in one Retrieve call")
    retrieve_max_tasks: int = described(
        1_000, "maximum number of tasks that one Retrieve call returns"
    )
    retrieve_max_bytes: int = described(
        3 * MIB, "maximum size of the payloads and headers that one Retrieve call returns"
    )
    retrieve_wait_max_ms: int = described(
        60 * SECOND_MS, "maximum time that a Retrieve call waits for a task"
    )
    stream_credit_max_tasks: int = described(
        10_000, "maximum number of tasks requested but not yet received on a StreamRetrieve"
    )
    stream_credit_max_bytes: int = described(
        64 * MIB,
        "maximum payload and header bytes requested but not yet received on a StreamRetrieve",
    )
    lease_min_ms: int = described(100, "minimum lease duration")
    lease_max_ms: int = described(12 * HOUR_MS, "maximum lease duration")
    lease_token_bytes: int = described(16, "size of a lease token")
    shards_max_count: int = described(64, "maximum number of shards per topic")
    page_max_count: int = described(1_000, "maximum number of entries per page of a listing")
    page_token_max_bytes: int = described(1 * KIB, "maximum size of a page token")
    max_attempts_max_count: int = described(
        10_000, "highest max_attempts of a task, other than unlimited"
    )
    snooze_min_ms: int = described(1, "minimum delay of a snooze")
    snoozes_max_count: int = described(
        10_000, "maximum number of snoozes of a task; the count restarts with each run"
    )
    initial_backoff_max_ms: int = described(1 * DAY_MS, "maximum delay before the first retry")
    max_backoff_max_ms: int = described(30 * DAY_MS, "maximum delay between retries")
    multiplier_max: float = described(
        100.0, "highest factor by which the retry delay may grow; the lowest is 1"
    )
    tombstone_retention_max_ms: int = described(
        30 * DAY_MS, "maximum time that a finished task's id is remembered to detect duplicates"
    )
    dead_retention_max_ms: int = described(
        10 * YEAR_MS, "highest dead_retention of a topic: the time until dead tasks are purged"
    )
    max_run_max_ms: int = described(
        30 * DAY_MS, "highest max_run of a topic: the time limit of a handler"
    )
    journal_entries_min_count: int = described(1_000, "lowest journal_max_entries of a topic")
    journal_entries_max_count: int = described(
        100_000_000, "highest journal_max_entries of a topic"
    )
    max_tasks_max_count: int = described(10**12, "highest max_tasks of a topic")
    leases_per_second_max_count: int = described(
        1_000_000, "highest max_leases_per_second of a topic"
    )
    topic_max_bytes: int = described(2**50, "highest max_bytes of a topic")
    request_max_bytes: int = described(
        4 * MIB,
        "maximum size of a gRPC message; gRPC rejects a larger one with RESOURCE_EXHAUSTED",
    )


LIMITS = Limits()


@dataclass(frozen=True, slots=True)
class Defaults:
    """What an unset field means."""

    max_attempts: int = described(5, "attempts before a task is dead")
    initial_backoff_ms: int = described(1 * SECOND_MS, "delay before the first retry")
    max_backoff_ms: int = described(10 * MINUTE_MS, "maximum delay between retries")
    multiplier: float = described(2.0, "factor by which the retry delay grows after each failure")
    jitter: float = described(
        0.1, "maximum random addition to a retry delay, as a fraction of the delay"
    )
    lease_ms: int = described(30 * SECOND_MS, "lease duration")
    tombstone_retention_ms: int = described(
        1 * HOUR_MS, "how long a finished task's id is remembered to detect duplicates"
    )
    journal_max_entries: int = described(1_000_000, "journal entries kept per shard")
    page_count: int = described(100, "entries per page of a listing")


DEFAULTS = Defaults()


DURABILITIES = ("fast", "quorum", "all")
DEFAULT_ADDRESS = "127.0.0.1:50051"
DEFAULT_CONSOLE = "127.0.0.1:50080"
LOG_FORMATS = ("console", "json")
LOG_LEVELS = ("debug", "info", "warning", "error")
PROCESSES_MAX_COUNT = 256
TARGET = r"(?:dns|ipv4|ipv6|unix|unix-abstract|xds):.+|.+:(?P<port>\d{1,5})"
"""HOST:PORT, or a target of gRPC with a scheme."""


@dataclass(frozen=True, slots=True)
class Settings:
    """How one process runs. Each is a flag of ``ddq``, an environment variable and a key of a file.

    ``store_timeout_ms`` becomes ``--store-timeout-ms`` and ``DDQ_STORE_TIMEOUT_MS``.
    """

    store_wait_ms: int = described(
        60 * SECOND_MS,
        "how long to wait at startup for the store to become reachable, or for an embedded store "
        "to load its data",
        least=1,
        most=1 * DAY_MS,
    )
    store_timeout_ms: int = described(
        5 * SECOND_MS,
        "timeout of one request to the store. After a timeout, the write may or may not have been "
        "applied. `ddq store` commands also wait this long for silent Sentinels or Cluster nodes",
        least=1,
        most=1 * HOUR_MS,
    )
    store_queue_max_count: int = described(
        20_000,
        "maximum number of requests queued for the store. Above it, new requests fail with "
        "OVERLOADED",
        least=1,
        most=10_000_000,
    )
    store_queue_max_bytes: int = described(
        128 * MIB,
        "maximum size, per store connection, of queued requests plus replies awaiting "
        "confirmation by replicas. Above it, new requests fail with OVERLOADED",
        least=1,
        most=64 * 1_024 * MIB,
    )
    calls_waiting_max_count: int = described(
        5_000,
        "maximum number of queued calls. Above it, new calls fail with OVERLOADED. Calls that "
        "fetch, settle or extend leases are accepted up to 1.5 times this limit. Above twice the "
        "limit, gRPC cancels calls",
        least=1,
        most=1_000_000,
    )
    calls_waiting_max_ms: int = described(
        500,
        "maximum queueing time of a call. While a call has waited longer, new calls fail with "
        "OVERLOADED, except those that fetch, settle or extend leases",
        least=1,
        most=1 * HOUR_MS,
    )
    calls_running_max_count: int = described(
        10_000,
        "maximum number of calls in flight on a server, including long polls. Above it, new calls "
        "fail with OVERLOADED",
        least=1,
        most=1_000_000,
    )
    calls_running_max_bytes: int = described(
        256 * MIB,
        "maximum total size of the requests and replies in flight on a server. Above it, new "
        "calls fail with OVERLOADED",
        least=1,
        most=64 * 1_024 * MIB,
    )
    transfer_timeout_ms: int = described(
        30 * SECOND_MS,
        "time limit for a client to send a request or read a reply. After it, the server cancels "
        "the call or closes the connection",
        least=1,
        most=1 * DAY_MS,
    )
    connections_max_count: int = described(
        2_000,
        "maximum number of client connections. The server closes further ones at once",
        least=1,
        most=1_000_000,
    )
    connection_calls_max_count: int = described(
        1_000,
        "maximum number of calls in flight per connection. Above it, new calls fail with "
        "OVERLOADED",
        least=1,
        most=1_000_000,
    )
    connection_idle_ms: int = described(
        5 * MINUTE_MS,
        "close a client connection after this long without calls; 0 never closes it. Clients "
        "reconnect on their next call",
        least=0,
        most=1 * DAY_MS,
    )
    durability: str = described(
        "quorum",
        "default durability of new topics: a write is confirmed by the master alone (fast), a "
        "majority of the data nodes (quorum) or all of them (all). Without `ddq node`, quorum "
        "also waits for all of them. Existing topics keep theirs",
        choices=DURABILITIES,
    )
    fsync: bool = described(
        False, "default fsync setting of new topics: confirm a write only once it is on disk"
    )
    data_nodes: str = described(
        "",
        "the store's master and replicas as HOST:PORT,HOST:PORT,…, with the addresses that the "
        "store reports. Behind a primary endpoint give their number, and in a Cluster their "
        "number per shard. Default: one node without replicas",
        kind=Kind.LIST,
    )
    store_address_map: str = described(
        "",
        "translate the addresses that Sentinel or Cluster reports into reachable ones, for "
        "example behind NAT: HOST:PORT=HOST:PORT,…, or HOST=HOST to keep the ports",
        kind=Kind.LIST,
    )
    store_checks: bool = described(
        True,
        "exit at startup if the store can lose confirmed writes. When off, start anyway; QUORUM "
        "and ALL are rejected until the store is fixed",
    )
    max_clock_skew_ms: int = described(
        1 * SECOND_MS,
        "maximum accepted difference between the clocks of the store and a server",
        least=1,
        most=1 * DAY_MS,
    )
    max_request_age_ms: int = described(
        10 * MINUTE_MS,
        "maximum time during which a request can still take effect (its not_after). Finished task "
        "ids are remembered at least this long, so that retries are recognized",
        least=1,
        most=30 * DAY_MS,
    )
    result_budget_bytes: int = described(
        64 * MIB,
        "size of the results that a shard accepts per tombstone retention; it stores at most about "
        "twice as much. Further results are dropped, and their tasks still succeed. 0 drops all "
        "results",
        least=0,
        most=1_024 * 1_024 * MIB,
    )
    default_request_timeout_ms: int = described(
        75 * SECOND_MS,
        "deadline for calls whose client sets none. Keep it above the 60 s that a Retrieve call "
        "may wait",
        least=1,
        most=1 * DAY_MS,
    )
    leader_lease_ms: int = described(
        10 * SECOND_MS,
        "how long a scheduler may be unresponsive before another scheduler takes over its shards",
        least=1,
        most=1 * HOUR_MS,
    )
    promote_batch_count: int = described(
        256,
        "maximum number of due tasks or expired leases that a scheduler handles in one store call",
        least=1,
        most=10_000,
    )
    collect_batch_count: int = described(
        200,
        "maximum number of expired records of finished tasks and past requests that one store "
        "call deletes",
        least=1,
        most=10_000,
    )
    purge_batch_count: int = described(
        500, "maximum number of tasks that one store call of a purge examines", least=1, most=10_000
    )
    sweep_interval_ms: int = described(
        30 * SECOND_MS,
        "interval at which schedulers check every shard for due tasks, in case a wake-up "
        "notification was lost",
        least=1,
        most=1 * DAY_MS,
    )
    operator_steps_max_count: int = described(
        200,
        "maximum number of store calls per purge, delete or redrive request. If work remains, the "
        "reply has done = false and the client calls again",
        least=1,
        most=1_000_000,
    )
    drain_ms: int = described(
        5 * SECOND_MS,
        "how long a stopping server waits for calls in flight. Calls that only wait for a task "
        "return at once",
        least=1,
        most=1 * HOUR_MS,
    )
    metrics_topics_max_count: int = described(
        50,
        "maximum number of topics with their own metric label. The rest are summed under the "
        "label `other`",
        least=0,
        most=10_000,
    )
    traces: bool = described(
        False,
        "export OpenTelemetry traces over OTLP, configured by OTEL_EXPORTER_OTLP_ENDPOINT and "
        "related variables. `ddq[otel]` has to be installed",
    )
    auto_create_topics: bool = described(
        True, "create a missing topic when a task is enqueued to it"
    )
    tls_server_cert: str = described(
        "",
        "file with the server's certificate chain (PEM). Enables TLS on the gRPC port, and is "
        "reloaded when it changes",
        kind=Kind.PATH,
    )
    tls_server_key: str = described(
        "",
        "file with the server's private key (PEM), unless the certificate file contains it",
        kind=Kind.PATH,
    )
    tls_client_ca: str = described(
        "",
        "file with CA certificates (PEM). If set, every client needs a certificate signed by one "
        "of them",
        kind=Kind.PATH,
    )
    access_file: str = described(
        "",
        "file with the accepted tokens and their permissions, written by `ddq token` and reloaded "
        "when it changes. Without it, every client has full access",
        kind=Kind.PATH,
    )
    insecure: bool = described(
        False,
        "allow listening on a non-loopback address without TLS or tokens. Use it only if a proxy "
        "or firewall protects the port",
    )
    metrics_insecure: bool = described(
        False,
        "serve metrics over plain HTTP without a token, on any address. When off, metrics use the "
        "same certificate and access file as the gRPC port",
    )
    admin_api: bool = described(
        True, "serve the admin API (DelayQueueAdminService) for topics, dead tasks and statistics"
    )
    reflection: bool = described(
        True, "serve gRPC reflection, which lets tools such as grpcurl discover the API"
    )
    health_api: bool = described(True, "serve the gRPC health service, which needs no token")


@dataclass(frozen=True, slots=True)
class ProcessSettings:
    """What else a command reads from flags, environment and file. None: the command decides.

    ``node_data`` is ``DDQ_NODE_DATA`` and the flag ``--data`` of ``ddq node``; elsewhere the flag
    has the name of the setting.
    """

    address: str = described(
        DEFAULT_ADDRESS, "address of the server that client commands connect to", pattern=TARGET
    )
    listen: str = described(
        DEFAULT_ADDRESS,
        "address that a server listens on; port 0 picks a free port",
        pattern=TARGET,
    )
    tls: bool = described(
        False, "connect to the server with TLS, trusting the system's certificate authorities"
    )
    tls_ca: str | None = described(
        None, "file with CA certificates (PEM) to trust instead of the system's", kind=Kind.PATH
    )
    tls_cert: str | None = described(
        None, "file with the client's certificate (PEM)", kind=Kind.PATH
    )
    tls_key: str | None = described(
        None, "file with the client's private key (PEM)", kind=Kind.PATH
    )
    token_file: str | None = described(
        None, "file with the access token that a client sends", kind=Kind.PATH
    )
    plain_token: bool = described(False, "allow sending the token to a remote server without TLS")
    store: str | None = described(None, "URL of the Valkey or Redis store", secret=True)
    data: str = described(
        "ddq-data", "folder in which `ddq dev` stores its tasks", kind=Kind.DATA_FOLDER
    )
    scheduler: bool | None = described(
        None, "also run a scheduler in the server. Default: only with an embedded store"
    )
    processes: int = described(
        1,
        "number of server or scheduler processes to run; server processes share one port",
        least=1,
        most=PROCESSES_MAX_COUNT,
    )
    metrics_listen: str | None = described(
        None,
        "address for the HTTP endpoints /metrics, /livez and /readyz",
        pattern=TARGET,
    )
    log_format: str = described(
        "console",
        "log format: readable text (console) or one JSON object per line",
        choices=LOG_FORMATS,
    )
    log_level: str | None = described(
        None, "lowest severity that is logged to stderr", choices=LOG_LEVELS
    )
    console_listen: str = described(
        DEFAULT_CONSOLE,
        "address that `ddq console` listens on; port 0 picks a free port",
        pattern=TARGET,
    )
    node_data: str | None = described(
        None, "folder for a data node's data and its generated node.conf", kind=Kind.DATA_FOLDER
    )
    node_announce: str | None = described(
        None, "IP:PORT by which the Sentinels know this data node"
    )
    node_sentinels: str | None = described(
        None, "addresses of all Sentinels, as HOST:PORT,HOST:PORT,…", kind=Kind.LIST
    )
    node_peers: str | None = described(
        None, "addresses of all data nodes, as IP:PORT,IP:PORT,…", kind=Kind.LIST
    )
    node_master_name: str = described(
        "mymaster", "name under which the Sentinels monitor the master"
    )
    node_config: str | None = described(
        None, "file with the data node's Valkey or Redis configuration", kind=Kind.PATH
    )
    node_server: str | None = described(
        None, "program that the data node runs: valkey-server or redis-server", kind=Kind.PATH
    )
    node_password: str | None = described(
        None, "password of the data nodes, used by clients and for replication", secret=True
    )
    node_bootstrap: bool = described(False, "let a new store start when all data nodes are empty")
    node_sentinel_username: str | None = described(None, "user name for the Sentinels")
    node_sentinel_password: str | None = described(None, "password for the Sentinels", secret=True)
    node_sentinel_tls: bool = described(False, "connect to the Sentinels with TLS")
    node_sentinel_ca: str | None = described(
        None, "file with the CA certificate that signed the Sentinels' certificates", kind=Kind.PATH
    )
    node_guard_username: str | None = described(
        None, "user with administrative rights on all data nodes"
    )
    node_guard_password: str | None = described(None, "password of that user", secret=True)


ENV_PREFIX = "DDQ_"


class Origin(StrEnum):
    """Where a value comes from, the strongest first."""

    FLAG = "flag"
    ENVIRONMENT = "environment"
    FILE = "file"
    DEFAULT = "default"


class ConfigurationError(ValueError):
    """The configuration cannot be used.

    Attributes:
        problems: one line for each setting that is wrong, with the remedy.
    """

    def __init__(self, *problems: str) -> None:
        super().__init__("; ".join(problems))
        self.problems = problems


@dataclass(frozen=True, slots=True)
class Configuration:
    """Every setting, and where each comes from.

    Attributes:
        settings: those that every process has.
        process: those of some commands; None where nothing is given.
    """

    settings: Settings
    process: ProcessSettings
    origins: Mapping[str, Origin]

    def value(self, name: str) -> Any:
        """The value of a setting by its name."""
        owner = self.settings if name in setting_names(Settings) else self.process
        return getattr(owner, name)


@functools.cache
def setting_specs() -> Mapping[str, Field[Any]]:
    """The description of each setting, by its name."""
    return {spec.name: spec for kind in (Settings, ProcessSettings) for spec in fields(kind)}


@functools.cache
def setting_names(kind: type[Settings | ProcessSettings]) -> frozenset[str]:
    return frozenset(spec.name for spec in fields(kind))


def variable(name: str) -> str:
    """The environment variable of a setting."""
    return f"{ENV_PREFIX}{name.upper()}"


def retention_min_ms(settings: Settings) -> int:
    """The shortest tombstone retention with which a late repeat still finds its answer, in ms.

    A request may take effect until its not_after, by a clock that is off by the skew either way.
    """
    return settings.max_request_age_ms + 2 * settings.max_clock_skew_ms


class StartupError(Exception):
    """The process cannot start; one line says what is wrong and what to do."""


def split_address(listen: str) -> tuple[str, int]:
    """HOST and PORT; StartupError if it is not that."""
    host, _, port = listen.rpartition(":")
    if not host or not port.isdecimal() or int(port) > 65_535:
        raise StartupError(f"cannot listen on {listen!r}; give HOST:PORT")
    return host, int(port)
