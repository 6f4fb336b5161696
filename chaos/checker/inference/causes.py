"""Tells by their timing which requests can have caused an entry of the journal.

Each request carries a deadline after which the store rejects it. So a request cannot explain an
entry if its caller gave up long before, or sent it only afterwards.
"""

from __future__ import annotations

from collections.abc import Iterable

from chaos.checker.inference.resolve import SLACK_NS
from chaos.checker.inference.timing import moment_ns, slack_ns
from chaos.checker.view import MS, RunView
from chaos.history.journal import Entry
from chaos.history.operations import CUT_OFF
from chaos.history.reader import Op


def in_time(view: RunView, ops: Iterable[Op], entry: Entry) -> list[Op]:
    """Return the requests that may have taken effect when an entry was written."""
    if not view.clock.known:
        return list(ops)
    first_ns = view.store_span_ns(entry.at_ms)[0]
    last_ns = moment_ns(view, entry.at_ms, SLACK_NS)[1]
    last_ns += slack_ns(view, entry.topic, entry.shard, SLACK_NS)
    # A store whose clock was set back accepts requests after their deadlines.
    clock_set = view.wrong_clocks.troubled(first_ns, last_ns)
    return [
        op for op in ops if op.begin_ns <= last_ns and (clock_set or _latest_ns(op) >= first_ns)
    ]


def _latest_ns(op: Op) -> int:
    """Return the latest time at which a request may take effect."""
    # Normally a request's deadline has passed when its caller stops waiting. That does not hold if
    # the request never completed or the caller gave up early (CUT_OFF): it may take effect later.
    open_end = op.end < 0 or op.error == CUT_OFF
    # A client that does not retry reports an unknown outcome before the deadline.
    deadline_ns = max(op.closed_ns, op.begin_ns + op.timeout_ms * MS)
    return op.end_ns if open_end else deadline_ns + SLACK_NS
