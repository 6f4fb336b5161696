"""A guard's check of its own node, for the sicknesses that only that node's host can see."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from ddq.node.guard.disk_probe import DiskProbe
from ddq.node.guard.link import CHANGE_TIMEOUT_S, Link, LinkError, as_pairs, checked
from ddq.node.guard.poller import Poller
from ddq.node.guard.state import term_of
from ddq.node.guard.steps import SLOW_DISK_TIMEOUT_S
from ddq.store.sickness import REPORT_PREFIX, REPORT_SETTING, Sickness
from ddq.store.topology.info import info_fields

INTERVAL_S = 1.0

FAILURES_MIN_COUNT = 2
"""A single copy also fails when its master does."""
# More than the header and the keep-alive lines before a transfer, and less than any snapshot.
_OVERHEAD_BYTES = 100

_log = logging.getLogger(__name__)


class SelfCheck:
    """Keeps a node's REPORT_SETTING up to date, and stores a promise that is only in memory."""

    def __init__(self, connect: Callable[[str], Awaitable[Link]], own: str, data: Path) -> None:
        self._own, self._poller = own, Poller(connect, self._read)
        self._disk, self._copies = DiskProbe(data), CopyWatch()
        self.is_disk_slow = False
        """Known even while the server is too blocked to take the report."""
        self._was_unstored = False
        self._rewrite_error = ""
        self._usual = ""
        """The value that the operator has given REPORT_SETTING."""

    async def run(self) -> NoReturn:
        """Check the node until cancelled."""
        with contextlib.closing(self._poller):
            while True:
                # The guard's own loop reports a node that is unreachable.
                with contextlib.suppress(LinkError):
                    await self.step()
                await asyncio.sleep(INTERVAL_S)

    async def step(self) -> None:
        """Check the node once, or raise LinkError."""
        sickness = await self._disk.run()
        self.is_disk_slow = sickness is Sickness.SLOW_DISK
        response = (await self._poller.poll([self._own])).get(self._own)
        if response is None:
            return
        link, info, config = response
        self._copies.sample(info, config["masteruser"])
        await self._store(link, term_of(config["masteruser"]), is_disk_healthy=sickness is None)
        if self._rewrite_error:
            sickness = Sickness.NO_PROMISE
        elif sickness is None and self._copies.is_failing:
            sickness = Sickness.FAILING_COPY
        await self._report(link, sickness, config.get(REPORT_SETTING, ""))

    async def _store(self, link: Link, promise: int | None, *, is_disk_healthy: bool) -> None:
        is_unstored = promise != self._disk.promise
        # A single difference may be a term change between the probe and the query.
        is_due, self._was_unstored = is_unstored and self._was_unstored, is_unstored
        if not is_unstored:
            self._rewrite_error = ""
        elif is_due and is_disk_healthy:
            (reply,) = await link.send(("CONFIG", "REWRITE"))
            self._rewrite_error = str(reply) if isinstance(reply, Exception) else ""

    async def _report(self, link: Link, sickness: Sickness | None, reported: str) -> None:
        if not reported.startswith(REPORT_PREFIX):
            self._usual = reported
        wanted = sickness.report if sickness else self._usual
        if wanted == reported:
            return
        checked(
            await link.send(("CONFIG", "SET", REPORT_SETTING, wanted), timeout_s=self._timeout_s)
        )
        if sickness is None:
            _log.info("this data node passes its self-check again")
            return
        error = self._disk.error or self._rewrite_error
        cause = f"{sickness.cause} ({error})" if error else sickness.cause
        _log.warning(
            "this data node is sick: %(node)s %(cause)s; %(remedy)s",
            {"node": self._own, "cause": cause, "remedy": sickness.remedy},
        )

    async def _read(self, _address: str, link: Link) -> tuple[Link, dict[str, str], dict[str, str]]:
        _, info, config = checked(
            await link.send(
                # CLIENT LIST must show each guard once. A guard's login checks this permission.
                ("CLIENT", "SETNAME", "ddq-self-check"),
                ("INFO", "persistence", "stats", "replication"),
                ("CONFIG", "GET", "masteruser", REPORT_SETTING),
                timeout_s=self._timeout_s,
            )
        )
        return link, info_fields(info), as_pairs(config)

    @property
    def _timeout_s(self) -> float:
        """Outlast the syncs of a slow disk. Until it is reported, each trial times out."""
        return SLOW_DISK_TIMEOUT_S if self.is_disk_slow else CHANGE_TIMEOUT_S


@dataclass(slots=True)
class CopyWatch:
    """Tells from a replica's INFO whether its copies keep failing. Uses no I/O and no clock.

    INFO counts no failed copies, and many can fail between two samples. Each leaves a trace,
    though: bytes that the node has received, and that do not belong to the transfer in flight.

    Attributes:
        is_failing: stays true until the node is in sync or a master.
    """

    is_failing: bool = False
    _source: tuple[str, ...] = ()
    _failures_count: int = 0
    _lost_bytes: int | None = None
    _load: str | None = None
    _was_up: bool = False

    def sample(self, info: Mapping[str, str], user: str) -> None:
        """Update ``is_failing`` from INFO, and from the user as which the node replicates."""
        was_up, self._was_up = self._was_up, info.get("master_link_status") == "up"
        # A link that the master closed during the load is up for a moment after the load.
        if info["role"] == "master" or (was_up and self._was_up):
            self.is_failing, self._source = False, ()
        elif not self._was_up:
            source = (info["master_host"], info["master_port"], user)
            if source != self._source:
                # A failover or a new term ends a healthy node's copy too.
                self._source, self._failures_count = source, 0
                self._lost_bytes = self._load = None
            self._failures_count += self._has_lost_copy(info)
            self.is_failing |= self._failures_count >= FAILURES_MIN_COUNT

    def _has_lost_copy(self, info: Mapping[str, str]) -> bool:
        load, self._load = self._load, info.get("loading_start_time")
        if self._load is not None:
            # A load straight from the socket does not show how many bytes belong to it.
            return load not in {None, self._load}
        before_bytes, in_flight_bytes = self._lost_bytes, int(info.get("master_sync_read_bytes", 0))
        self._lost_bytes = int(info.get("total_net_repl_input_bytes", 0)) - in_flight_bytes
        has_grown = before_bytes is not None and self._lost_bytes > before_bytes + _OVERHEAD_BYTES
        return has_grown or load is not None
