"""An operator's own configuration of ddq, the data nodes and the Sentinels.

A file replaces the harness's tuning: omitted settings take the program's default, as they do in
production. Addresses, paths and credentials are dropped, so that a run neither reaches the real
deployment nor saves its secrets.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ddq.config import ConfigurationError, Settings, setting_names

_DDQ_DROPPED = {
    "admin_api", "auto_create_topics", "health_api", "insecure", "metrics_insecure", "traces",
}  # fmt: skip
_STORE_DROPPED = re.compile(
    r"bind.*|port|unixsocket.*|(tls|rdma|cluster|syslog)-.*|.*-announce-.*|replicaof|slaveof"
    r"|dir|.*file|.*(file|dir)name|loadmodule|requirepass|(master|primary)(auth|user)|user"
    r"|rename-command|protected-mode|daemonize|supervised|enable-debug-command|.*proc-title.*"
)
_SENTINEL_DEFAULTS = {
    "quorum": 2,
    "down-after-milliseconds": 30_000,
    "failover-timeout": 180_000,
    "parallel-syncs": 1,
    "master-reboot-down-after-period": 0,
}


@dataclass(frozen=True, slots=True)
class Setup:
    """The settings that a run takes from an operator's files; None where no file was given.

    Attributes:
        store: the configuration lines that every data node gets.
        flags: the command-line flags that name the files.
        dropped: names of the settings that the run does not use.
    """

    ddq: dict[str, Any] | None = None
    store: tuple[str, ...] | None = None
    sentinel: dict[str, int] | None = None
    flags: str = ""
    dropped: tuple[str, ...] = ()

    def write_ddq(self, path: Path) -> Path | None:
        """Write ddq's settings as TOML and return the absolute path; None if there are none."""
        if self.ddq is None:
            return None
        path.write_text("".join(f"{k} = {json.dumps(v)}\n" for k, v in self.ddq.items()))
        return path.absolute()


def read_setup(ddq: Path | None, store: Path | None, sentinel: Path | None) -> Setup | None:
    """Read the files that were given; return None if there are none.

    Raises:
        ConfigurationError: a file cannot be used.
    """
    files = {"--config": ddq, "--store-config": store, "--sentinel-config": sentinel}
    if not any(files.values()):
        return None
    dropped: list[str] = []
    return Setup(
        _read_ddq(ddq, dropped) if ddq else None,
        _read_store(store, dropped) if store else None,
        _read_sentinel(sentinel, dropped) if sentinel else None,
        " ".join(f"{flag} {shlex.quote(str(path))}" for flag, path in files.items() if path),
        tuple(dict.fromkeys(dropped)),
    )


def _read_ddq(path: Path, dropped: list[str]) -> dict[str, Any]:
    from ddq.base.config_loader import load, load_file  # noqa: PLC0415 - pydantic is slow to load

    given, defaults = load_file(path), Settings()
    # Keep only numbers, booleans and the durability. Every other setting is an address, a path or
    # a secret.
    usable = {n for n in setting_names(Settings) if isinstance(getattr(defaults, n), int | float)}
    usable = (usable - _DDQ_DROPPED) | {"durability"}
    dropped += [name for name in given if name not in usable]
    kept = {name: value for name, value in given.items() if name in usable}
    for name in ("durability", "fsync", "leader_lease_ms", "max_clock_skew_ms"):
        kept.setdefault(name, getattr(defaults, name))
    # Parse the values with ddq's own loader, so that fsync = "no", for example, becomes False.
    parsed = load(kept)
    return {n: getattr(parsed.settings, n) for n in kept}


def _read_store(path: Path, dropped: list[str]) -> tuple[str, ...]:
    kept = []
    for where, line, (name, *_) in _directives(path):
        if name == "sentinel":
            raise ConfigurationError(
                f"{where}: this is a Sentinel's setting; give that file with --sentinel-config"
            )
        if _STORE_DROPPED.fullmatch(name):
            dropped.append(name)
        else:
            kept.append(line)
    return tuple(kept)


def _read_sentinel(path: Path, dropped: list[str]) -> dict[str, int]:
    found = dict(_SENTINEL_DEFAULTS)
    masters = set()
    directives = list(_directives(path))
    if not any(
        words[0] == "sentinel" and words[1:2] not in ([], ["="]) for *_, words in directives
    ):
        raise ConfigurationError(
            f"{path} is not a Sentinel configuration: it has no line such as `sentinel monitor "
            "MASTER HOST PORT QUORUM`. Give --sentinel-config your sentinel.conf; a data node's "
            "file goes with --store-config, and ddq's with --config"
        )
    for where, _, words in directives:
        name, *values = words[1:] if words[0] == "sentinel" and words[1:] else words
        setting = "quorum" if name == "monitor" else name.replace("primary-", "master-")
        if setting not in found:
            dropped.append(name)
            continue
        form = "MASTER HOST PORT QUORUM" if name == "monitor" else "MASTER NUMBER"
        if len(values) != len(form.split()) or not values[-1].isdecimal():
            raise ConfigurationError(f"{where}: expected `sentinel {name} {form}`")
        masters.add(values[0])
        if len(masters) > 1:
            raise ConfigurationError(f"{where}: a second master; keep only the lines for ddq's")
        found[setting] = int(values[-1])
    return found


def _directives(path: Path) -> Iterator[tuple[str, str, list[str]]]:
    """Yield the position, text and lower-case words of each line of a Redis-style file."""
    try:
        lines = path.read_text("utf-8-sig").splitlines()
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigurationError(f"cannot read {path}: {error}") from None
    for number, line in enumerate(map(str.strip, lines), 1):
        if not line or line.startswith("#"):
            continue
        where = f"{path} line {number}"
        words = [word.strip("\"'") for word in line.lower().split()]
        if not re.fullmatch(r"[\w.-]+", words[0]):
            raise ConfigurationError(f"{where}: expected the name of a setting")
        if words[0] == "include":
            raise ConfigurationError(f"{where}: replace `include` with the lines of that file")
        yield where, line, words
