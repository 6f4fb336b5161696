"""The settings of a data node that can lose a confirmed write.

While a node has one of these values, ddq confirms nothing at QUORUM or ALL (pipeline/safety.py).
`ddq node` overrides them. runtime/checks/server_settings.py says why no other setting is here.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple


class Danger(NamedTuple):
    """What was found on a node, its consequence, and the fix."""

    found: str
    why: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Hazard:
    """The harmful values of one setting.

    Attributes:
        unsafe: a regular expression for those values.
        needs: the feature without which a store is not affected.
        needs_restart: whether CONFIG SET cannot change the setting.
        repair: the step that undoes the damage, once the setting is safe.
    """

    name: str
    unsafe: str
    safe: str
    why: str
    needs: Literal["replicas", "terms"] | None = None
    needs_restart: bool = False
    repair: str = ""

    def is_in(self, config: Mapping[str, str]) -> bool:
        """Return whether a server has this setting, with an unsafe value."""
        return self.name in config and re.fullmatch(self.unsafe, config[self.name]) is not None

    def danger(self, config: Mapping[str, str]) -> Danger:
        """Describe the unsafe value in a server's settings."""
        if not shows_config(config):
            remedy = f"set it to {self.safe} in the provider's or the node's settings"
        elif self.needs_restart:
            remedy = (
                f"set `{self.name} {self.safe}` in the node's configuration file, and restart the "
                "node"
            )
        else:
            remedy = config_set(self.name, self.safe)
        remedy = "; ".join(filter(None, [remedy, self.repair]))
        return Danger(f"{self.name} is {config[self.name]}", self.why, remedy)


_FORCED_STOP = "a clean stop soon after a full sync leaves the old data on disk"

APPENDONLY = Hazard("appendonly", "no", "yes", "a restart loses all writes since the last snapshot")
UNSAFE_SETTINGS = (
    APPENDONLY,
    Hazard(
        "appendfsync", "everysec|no", "always", "a power loss takes the writes that were not synced"
    ),
    Hazard(
        "no-appendfsync-on-rewrite", "yes", "no",
        "no write is synced to disk during a log rewrite or a snapshot",
    ),
    Hazard(
        "aof-load-corrupt-tail-max-size", "[1-9].*", "0",
        "a start discards the writes that follow a damaged part of the log",
    ),
    Hazard(
        "maxmemory-policy", "(?!noeviction).+", "noeviction",
        "the store may evict tasks and leases when its memory is full",
    ),
    Hazard(
        "dual-channel-replication-enabled", "yes", "no",
        "writes that arrive during a full sync can be missing from the replica's append-only file",
        needs="replicas",
        repair="once all replicas are in sync, run BGREWRITEAOF on every data node, and let it "
        "finish before any node stops",
    ),
    Hazard(
        "replica-ignore-maxmemory", "no", "yes",
        "a replica whose memory is full acknowledges writes that it rejects", needs="replicas",
    ),
    Hazard(
        "replica-ignore-disk-write-errors", "yes", "no",
        "a replica keeps acknowledging writes that its disk rejects", needs="replicas",
    ),
    Hazard(
        "replica-read-only", "no", "yes",
        "a replica runs writes that its master lacks, and can be promoted with the changed data",
        needs="replicas",
    ),
    Hazard(
        "repl-diskless-load", "flush.*", "disabled",
        "a replica erases its data before it has received the master's", needs="replicas",
    ),
    Hazard("shutdown-on-sigterm", ".*force.*", "default", _FORCED_STOP, needs="replicas"),
    Hazard("shutdown-on-sigint", ".*force.*", "default", _FORCED_STOP, needs="replicas"),
    Hazard(
        "repl-diskless-sync", "no", "yes",
        "a replica can get a snapshot that is older than its own data", needs="terms",
    ),
)  # fmt: skip


def hazards_in(
    hazards: Iterable[Hazard], config: Mapping[str, str], *, has_replicas: bool
) -> list[Hazard]:
    """Return the hazards that a node has, and that affect its store."""
    has = {None: True, "replicas": has_replicas, "terms": has_terms(config)}
    return [each for each in hazards if has[each.needs] and each.is_in(config)]


def unsafe_in(config: Mapping[str, str], *, has_replicas: bool, kind: str) -> list[Hazard]:
    """Return the rows of UNSAFE_SETTINGS that stop confirmations. An unreadable setting does not.

    Args:
        kind: of the topology.
    """
    found = hazards_in(UNSAFE_SETTINGS, config, has_replicas=has_replicas)
    # Many providers offer replicas instead of an append-only file. Sentinel does not keep a master
    # that restarts empty from erasing its replicas.
    if has_replicas and kind != "sentinel" and not shows_config(config):
        return [each for each in found if each is not APPENDONLY]
    return found


def has_terms(config: Mapping[str, str]) -> bool:
    """Return whether a node takes part in terms, which only a node under `ddq node` does."""
    return config.get("masteruser", "").startswith("ddq-term-")


def shows_config(config: Mapping[str, str]) -> bool:
    """Return whether the settings come from CONFIG, which providers disable, and not from INFO."""
    return "appendfsync" in config


def settings_of(reply: object, info: Mapping[str, str]) -> dict[str, str]:
    """Return the settings in a reply to CONFIG GET, and the others that INFO shows."""
    words = [word.decode(errors="replace") for word in reply] if isinstance(reply, list) else []
    shown = {}
    if "aof_enabled" in info:
        shown["appendonly"] = "no" if info["aof_enabled"] == "0" else "yes"
    if "maxmemory_policy" in info:
        shown["maxmemory-policy"] = info["maxmemory_policy"]
    return shown | dict(zip(words[::2], words[1::2], strict=True))


def config_set(name: str, value: object) -> str:
    """Return the advice to change a node's setting so that it survives a restart."""
    return f"CONFIG SET {name} {value}, and set it in the node's configuration file"
