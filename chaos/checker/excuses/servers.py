"""Excuses late deliveries to the workers of a server that cannot confirm writes.

One server may be cut off from the master while the others confirm writes. Its shards then have no
outage (writes.py), but its workers cannot get a lease.

The evidence is a *stall*: during or soon after a fault, a caller kept writing and got no
confirmation. A stall applies to the workers with the same first server. Clients can move to another
server, so a worker's own requests overrule that assumption: a confirmed write interrupts the stall,
and a failed Retrieve lets the stall of any caller apply. After a stall, the server has as long
again to catch up, but at most ``Bounds.recovery_ms``.

A silent Retrieve is no evidence, or a server that forgets its workers would excuse itself. The
excuse ends once the store has been healthy for the recovery limit (recovery.py).
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby

from chaos.checker.excuses.intervals import RunFacts
from chaos.checker.excuses.writes import APART_NS, LONG_NS, is_hindered
from chaos.checker.facts.availability import served
from chaos.checker.facts.spans import Interval, Spans
from chaos.checker.facts.timeline import MS
from chaos.history.callers import caller_of, first_server
from chaos.history.operations import READS


class ServerOutages:
    """The times in which each worker's server could not confirm writes.

    Args:
        recovered: when no outage is an excuse.
    """

    def __init__(self, run: RunFacts, recovered: Spans) -> None:
        self._run = run
        self._recovered = recovered
        self._near_faults = run.timeline.quiet(run.bounds.recovery_limit_ms * MS)
        self._hindered: defaultdict[str, list[Interval]] = defaultdict(list)
        self._confirmed_ns: defaultdict[str, list[int]] = defaultdict(list)
        self._failed_retrieves_ns: defaultdict[str, list[int]] = defaultdict(list)
        self._of_worker: dict[str, Spans] = {}
        for op in run.history.ops if run.timeline.windows else ():
            caller, has_failed = caller_of(op.process), served(op) is False
            if op.op == "retrieve":
                if has_failed:
                    self._failed_retrieves_ns[caller].append(op.closed_ns)
            elif op.op not in READS:
                if has_failed or is_hindered(op):
                    until_ns = min(op.closed_ns, run.history.end_ns)
                    self._hindered[caller].append((op.begin_ns, until_ns))
                if op.ok:
                    self._confirmed_ns[caller].append(op.end_ns)

    def of_worker(self, process: str) -> Spans:
        """Return the outages of a worker's server, including the time to catch up."""
        worker = caller_of(process)
        if worker not in self._of_worker:
            self._of_worker[worker] = Spans(self._outages(worker)).without(self._recovered)
        return self._of_worker[worker]

    def _outages(self, worker: str) -> Iterator[Interval]:
        server, failed_ns = first_server(worker), self._failed_retrieves_ns[worker]
        # In a Cluster, a write that one master confirms says nothing about the other masters.
        own_ns = self._confirmed_ns[worker] if self._run.history.run.one_master else []
        for caller, hindered in self._hindered.items():
            is_peer = caller == worker or (bool(server) and first_server(caller) == server)
            for begin_ns, end_ns in _stalls(hindered, [*self._confirmed_ns[caller], *own_ns]):
                applies = is_peer or any(begin_ns <= at <= end_ns + LONG_NS for at in failed_ns)
                if applies and self._near_faults.troubled(begin_ns, end_ns):
                    catch_up_ns = min(end_ns - begin_ns, self._run.bounds.recovery_ms * MS)
                    yield begin_ns, end_ns + catch_up_ns


def _stalls(hindered: list[Interval], confirmed_ns: list[int]) -> Iterator[Interval]:
    """Yield the long series of hindered writes that no confirmed write interrupts."""
    confirmed_ns = sorted([0, *confirmed_ns])
    in_flight = Spans(hindered).without(Spans((at, at + 1) for at in confirmed_ns))
    by_last_confirmed = groupby(
        in_flight.intervals, lambda each: confirmed_ns[bisect_right(confirmed_ns, each[0]) - 1]
    )
    for last_ns, intervals in by_last_confirmed:
        # The padding bridges a caller's short pause between two requests. The outage may also have
        # begun in the pause before the first request.
        for begin_ns, end_ns in Spans((begin - LONG_NS, end) for begin, end in intervals).intervals:
            if end_ns - begin_ns > LONG_NS + APART_NS:
                yield max(last_ns, begin_ns), end_ns
