"""What one Sentinel knows of one data node or other Sentinel, and its links to that process."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from chaos.simulation.machine.network import Address, End
from chaos.simulation.store.protocol import Info

if TYPE_CHECKING:
    from chaos.simulation.store.sentinel import Sentinel

HELLO = "__sentinel__:hello"
PING_S = 1.0
HELLO_S = 2.0
INFO_S = 10.0
LINK_AGE_MIN_S = 15.0
"""A Sentinel replaces no silent link that is younger."""
_NEVER_S = -math.inf


class Watch:
    """A monitored process. A change of the master replaces the Watch of every data node.

    Attributes:
        run_id: known from the start for a Sentinel, and empty for a data node.
        info: the last reply to INFO, which arrived at ``info_s``.
        as_replica: the last such reply of a replica. A node that has since become a master keeps
            the priority, the offset and the link's status of that reply.
        role_s, source_s: when ``info`` first showed the node's role, and its master.
        asked_s: when the oldest PING without a valid reply was sent.
        is_down, down_s: whether it is subjectively down, and when it last became so.
        says_down, vote, voted_s: a Sentinel's last reply about the master.
        progress: how far a failover has got with this replica: "", "sent", "syncing" or "done".
    """

    def __init__(self, sentinel: Sentinel, address: Address, role: str, run_id: str = "") -> None:
        self._sentinel, self.address, self.run_id = sentinel, address, run_id
        now_s = sentinel.loop.now_s
        self.info, self.as_replica = Info(role=role), Info()
        self.info_s = self.down_s = self.voted_s = self.hello_s = _NEVER_S
        self.role_s = self.source_s = self.valid_s = self._pong_s = now_s
        self.asked_s: float | None = now_s
        self.is_down = self.says_down = False
        self.vote: tuple[str, int] = ("*", 0)
        self.progress = ""
        self._commands: End | None = None
        self._hellos: End | None = None
        self._callbacks: deque[Callable[[Any], object] | None] = deque()
        self._tried_s = self._ping_s = self._commands_s = self._hellos_s = self._heard_s = _NEVER_S

    @property
    def is_connected(self) -> bool:
        """Return whether the links are open, or at least being opened."""
        return self._commands is not None and (self._hellos is not None or bool(self.run_id))

    @property
    def source(self) -> Address | None:
        """Return the master that the node has last reported."""
        info = self.info
        return (info["master_host"], info["master_port"]) if "master_host" in info else None

    @property
    def is_failing_over(self) -> bool:
        """Return whether the node has last reported a running FAILOVER."""
        return bool(self.info.get("master_failover_state", "no-failover") != "no-failover")

    def close(self) -> None:
        """Close both links."""
        self._close_commands()
        self._close_hellos()

    def _close_commands(self) -> None:
        if self._commands:
            self._commands.close()
        self._commands = None
        self._callbacks.clear()

    def _close_hellos(self) -> None:
        if self._hellos:
            self._hellos.close()
        self._hellos = None

    def send(self, *commands: tuple[Any, ...], then: Callable[[Any], object] | None = None) -> None:
        """Send commands; ``then`` gets the last reply."""
        if self._commands:
            self._callbacks.extend([*[None] * (len(commands) - 1), then])
            self._commands.send(commands)

    def _receive(self, replies: list[Any]) -> None:
        for reply in replies:
            if self._callbacks and (then := self._callbacks.popleft()):
                then(reply)

    def _hear(self, replies: list[Any]) -> None:
        self._heard_s = self._sentinel.loop.now_s
        for reply in replies:
            if type(reply) is list and reply[0] == "message":
                self._sentinel.hear(reply[2])

    def _connect(self, now_s: float) -> None:
        sentinel, self._tried_s = self._sentinel, now_s
        name = f"sentinel-{sentinel.run_id[:8]}"
        if self._commands is None:
            end = self._commands = sentinel.network.connect(sentinel.process, self.address)
            end.on_message, end.on_close, self._commands_s = (
                self._receive,
                self._close_commands,
                now_s,
            )
            self.send(("CLIENT", "SETNAME", f"{name}-cmd"))
            self._ping(now_s)
        if self._hellos is None and not self.run_id:
            end = self._hellos = sentinel.network.connect(sentinel.process, self.address)
            end.on_message, end.on_close, self._hellos_s = self._hear, self._close_hellos, now_s
            end.send([("CLIENT", "SETNAME", f"{name}-pubsub"), ("SUBSCRIBE", HELLO)])

    def _ping(self, now_s: float) -> None:
        self._ping_s, self.asked_s = now_s, now_s if self.asked_s is None else self.asked_s
        self.send(("PING",), then=self._take_pong)

    def _take_pong(self, reply: object) -> None:
        self._pong_s = self._sentinel.loop.now_s
        if str(reply).startswith(("PONG", "LOADING")):
            self.valid_s, self.asked_s = self._pong_s, None

    def _take_info(self, info: Info) -> None:
        now_s, role, source = self._sentinel.loop.now_s, self.info["role"], self.source
        self.info, self.info_s = info, now_s
        if info["role"] == "slave":
            self.as_replica = info
        if info["role"] != role:
            self.role_s = self.source_s = now_s
        if self.source != source:
            self.source_s = now_s
        self._sentinel.on_info(self)

    def continue_from(self, old: Watch) -> None:
        """Take over the schedule of the old master, which a change of the master does not reset."""
        self.info_s, self.hello_s, self._tried_s = old.info_s, old.hello_s, old._tried_s

    def poll(self, now_s: float, *, is_master: bool, is_urgent: bool) -> None:
        """Reconnect, and send the periodic commands; ``is_urgent`` speeds up a replica's INFO."""
        if not self.is_connected:
            if now_s < self._tried_s + PING_S:
                return
            self._connect(now_s)
        is_cut_off = bool(self.info.get("master_link_down_since_seconds"))
        is_urgent = (is_urgent or is_cut_off) and not is_master
        is_due = not self.run_id and now_s > self.info_s + (PING_S if is_urgent else INFO_S)
        # The real Sentinel asks again at each tick, which changes nothing.
        if is_due and self._take_info not in self._callbacks:
            self.send(("INFO",), then=self._take_info)
        if now_s > self._pong_s + PING_S and now_s > self._ping_s + PING_S / 2:
            self._ping(now_s)
        if now_s > self.hello_s + HELLO_S and not self._is_paused(is_master=is_master):
            self.hello_s = now_s
            self.send(("PUBLISH", HELLO, self._sentinel.hello()))

    def _is_paused(self, *, is_master: bool) -> bool:
        """Return whether the Sentinel knows that a FAILOVER would block its PUBLISH."""
        own = self._sentinel.failover if is_master else None
        return self.is_failing_over or bool(own and own.is_coordinated and not own.has_promoted)

    def check(self, now_s: float, *, is_master: bool) -> None:
        """Replace silent links, and decide whether the process is subjectively down."""
        down_after_s = self._sentinel.down_after_s
        silent_s = 0.0 if self.is_connected else now_s - self.valid_s
        if self.asked_s is not None:
            silent_s = now_s - self.asked_s
            is_old = now_s > self._commands_s + LINK_AGE_MIN_S
            if is_old and min(silent_s, now_s - self._pong_s) > down_after_s / 2:
                self._close_commands()
        if now_s > self._heard_s + 3 * HELLO_S and now_s > self._hellos_s + LINK_AGE_MIN_S:
            self._close_hellos()
        is_demoted = is_master and self.info["role"] == "slave"
        is_down = silent_s > down_after_s or (
            is_demoted and now_s > self.role_s + down_after_s + 2 * INFO_S
        )
        if is_down and not self.is_down:
            self.down_s = now_s
        self.is_down = is_down

    def fields(self, role: str, *flags: str) -> dict[str, object]:
        """Return the fields that SENTINEL MASTER, REPLICAS and SENTINELS have in common."""
        flags = (
            *["s_down"] * self.is_down,
            role,
            *["disconnected"] * (not self.is_connected),
            *flags,
        )
        run_id = self.run_id or self.info.get("run_id", "")
        return {
            "ip": self.address[0],
            "port": self.address[1],
            "runid": run_id,
            "flags": ",".join(flags),
        }
