"""Queries one Sentinel for the master that it reports."""

from __future__ import annotations

from dataclasses import dataclass

import redis.exceptions

from ddq.config import MS_PER_SECOND
from ddq.store.connection import Connection, NotSentError, ReplyLostError
from ddq.store.topology.base import Peer, Replica, SentinelState
from ddq.store.topology.info import info_fields
from ddq.store.topology.node import Node
from ddq.store.topology.refresh import ANSWER_TIMEOUT_S


@dataclass(frozen=True, slots=True)
class SentinelReport:
    """One Sentinel's view of the store.

    Attributes:
        run_id: identifies the Sentinel, which may be known by two addresses.
        master: the node that it reports as master.
        epoch: the number of the failover that promoted that node. The report with the newest epoch
            wins.
        settings: its settings for monitoring the master.
        others: the other Sentinels that it knows.
        replicas: the master's replicas that it knows.
        is_promoting: whether it waits to see the promotion of a replica.
        promoted: that replica.
        is_down: whether it considers the master down.
        promoted_silent_s: the time since that replica last answered its INFO.
    """

    run_id: bytes
    master: Node
    epoch: int
    settings: SentinelState
    others: tuple[Node, ...]
    replicas: tuple[Replica, ...]
    is_promoting: bool = False
    promoted: tuple[Node, ...] = ()
    is_down: bool = False
    promoted_silent_s: float = 0.0

    def __str__(self) -> str:
        return f"{self.master} since epoch {self.epoch}"


class _NoReportError(Exception):
    """The Sentinel did not respond, or its response is unusable."""


async def ask_sentinel(connection: Connection, sentinel: Node, name: str) -> SentinelReport:
    """Query one Sentinel for its view of the store.

    The master's address comes from GET-MASTER-ADDR-BY-NAME, which returns the new master as soon as
    it is promoted. SENTINEL MASTER has the new epoch by then, but returns the old address until the
    last replica has been reconfigured.
    """
    try:
        address, state, others, replicas, run_id = await connection.send(
            [
                ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name),
                ("SENTINEL", "MASTER", name),
                ("SENTINEL", "SENTINELS", name),
                ("SENTINEL", "REPLICAS", name),
                ("SENTINEL", "MYID"),
            ],
            ANSWER_TIMEOUT_S,
        )
    except (NotSentError, ReplyLostError) as error:
        raise _NoReportError(str(error)) from error
    for reply in (address, state, others, replicas, run_id):
        if isinstance(reply, redis.exceptions.RedisError):
            raise _NoReportError(str(reply)) from reply
    if address is None:
        raise _NoReportError(f"it knows no master {name!r}")
    try:
        fields = _fields(state)
        master = Node(address[0].decode(), int(address[1]))
        peers, followers = list(map(_fields, others)), list(map(_fields, replicas))
        promoted = [each for each in followers if "promoted" in each["flags"].split(",")]
        silent_ms = max((int(each.get("info-refresh", 0)) for each in promoted), default=0)
        return SentinelReport(
            run_id=run_id,
            master=master,
            epoch=int(fields["config-epoch"]),
            settings=SentinelState(
                sentinel=sentinel,
                down_after_ms=int(fields["down-after-milliseconds"]),
                failover_timeout_ms=int(fields["failover-timeout"]),
                quorum=int(fields["quorum"]),
                sentinels_count=int(fields["num-other-sentinels"]) + 1,
                config_epoch=int(fields["config-epoch"]),
                run_id=run_id.decode(),
                master_name=name,
                master=master,
                master_down=_is_down(fields),
                peers=tuple(map(_peer, peers)),
                replicas_up=tuple(_node(each) for each in followers if not _is_down(each)),
                replicas_down=tuple(_node(each) for each in followers if _is_down(each)),
            ),
            others=tuple(map(_node, peers)),
            replicas=tuple(map(_replica, followers)),
            is_promoting=fields.get("failover-state") == "wait_promotion",
            promoted=tuple(map(_node, promoted)),
            is_down=_is_down(fields),
            promoted_silent_s=silent_ms / MS_PER_SECOND,
        )
    except (KeyError, ValueError, IndexError, TypeError, AttributeError) as error:
        raise _NoReportError(f"its answer cannot be read: {error!r}") from error


async def ask_tilt(connection: Connection) -> str | None:
    """Return the Sentinel's run id if INFO shows that it is in TILT mode, otherwise None."""
    (reply,) = await connection.send([("INFO", "server", "sentinel")], ANSWER_TIMEOUT_S)
    info = info_fields(reply)
    return info["run_id"] if info.get("sentinel_tilt") == "1" else None


def _fields(reply: list[bytes]) -> dict[str, str]:
    values = [value.decode() for value in reply]
    return dict(zip(values[::2], values[1::2], strict=True))


def _node(fields: dict[str, str]) -> Node:
    return Node(fields["ip"], int(fields["port"]))


def _is_down(fields: dict[str, str]) -> bool:
    return "s_down" in fields.get("flags", "").split(",")


def _peer(fields: dict[str, str]) -> Peer:
    return Peer(_node(fields), fields.get("runid", ""), _is_down(fields))


def _replica(fields: dict[str, str]) -> Replica:
    away = {"s_down", "o_down", "disconnected"} & {*fields["flags"].split(",")}
    online = fields["master-link-status"] == "ok" and not away
    return Replica(_node(fields), online=online, priority=int(fields["slave-priority"]))
