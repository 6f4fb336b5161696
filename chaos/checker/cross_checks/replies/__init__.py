"""Compares replies with the journal and with their requests.

Each checker in chaos/checker/promises/ looks for a violation of one promise. The checks here look
for any false statement in a reply: a change that the surviving journal lacks, a due time or lease
duration other than the requested one, a read that differs from the journal, or a total that
decreases. One bug often shows in both kinds of check, so a finding here is reported only for a task
in which the checkers of the promises found nothing.
"""

from __future__ import annotations

from itertools import chain

from chaos.checker.cross_checks.replies.leases import false_leases, leases_of_no_request
from chaos.checker.cross_checks.replies.receipts import weak_receipts
from chaos.checker.cross_checks.replies.retries import false_retries
from chaos.checker.cross_checks.replies.statements import false_statements
from chaos.checker.cross_checks.replies.topics import false_counts, more_than_asked
from chaos.checker.verdict import Anomaly
from chaos.checker.view import RunView


def false_replies(view: RunView) -> list[Anomaly]:
    """Return anomalies for the replies that contradict the journal or their own request.

    Only the first false statement or false lease of each task is included.
    """
    found = [
        *false_counts(view),
        *more_than_asked(view),
        *weak_receipts(view),
        *leases_of_no_request(view),
    ]
    for case in view.cases:
        rules = (false_statements, false_leases, false_retries)
        first = next(chain.from_iterable(rule(view, case) for rule in rules), None)
        if first is not None:
            entries = () if first.entry is None else (first.entry[0],)
            found.append(view.anomaly(first.promise, first.said, case, first.op, entries=entries))
    return found


__all__ = ["false_replies"]
