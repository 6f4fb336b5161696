"""One checker per promise of docs/GUARANTEES.md. Each takes a RunView and returns its findings.

The checkers share these terms:

    history   the requests that clients sent, and the replies that they received
    journal   the store's own log of transitions; "surviving" means the final master's copy
    case      all operations and journal entries of one task id
    drain     the end of a run, in which the remaining tasks are worked off
    outcome   "ok" (confirmed), "fail" (rejected, no effect) or "info" (unknown)
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from chaos.checker.promises import (
    g01_no_phantom,
    g02_no_loss,
    g03_promote_once,
    g04_cancel_is_final,
    g05_never_early,
    g06_bounded_lateness,
    g07_one_holder,
    g08_fenced,
    g09_ack_is_final,
    g10_retry_bound,
    g11_conservation,
    g12_one_leader,
    g13_idempotent,
    g14_prompt_delivery,
    g15_never_stale,
    g16_key_limit,
    g17_one_result,
)
from chaos.checker.verdict import Found
from chaos.checker.view import RunView


class Need(Enum):
    """An input that a checker requires. If it is missing, the verdict is UNKNOWN."""

    REPLIES = "the replies to clients"
    JOURNAL = "the surviving journal"
    DRAIN = "the counts after the final drain"


@dataclass(frozen=True, slots=True)
class Checker:
    """The check of one promise.

    Attributes:
        promise: the id of the promise in models/promises.py.
        needs: the required inputs. The check uses other inputs too if they are present.
        reads_journal: whether the check can find violations in a journal without a history.
    """

    promise: str
    check: Callable[[RunView], Found]
    needs: frozenset[Need] = frozenset({Need.REPLIES})
    reads_journal: bool = True


_REPLIES, _JOURNAL, _DRAIN = Need.REPLIES, Need.JOURNAL, Need.DRAIN

CHECKERS: tuple[Checker, ...] = (
    Checker("G1", g01_no_phantom.check, reads_journal=False),
    Checker("G2", g02_no_loss.check, frozenset({_REPLIES, _DRAIN}), reads_journal=False),
    Checker("G3", g03_promote_once.check, frozenset({_JOURNAL})),
    Checker("G4", g04_cancel_is_final.check),
    Checker("G5", g05_never_early.check),
    Checker("G6", g06_bounded_lateness.check),
    Checker("G7", g07_one_holder.check),
    Checker("G8", g08_fenced.check),
    Checker("G9", g09_ack_is_final.check),
    Checker("G10", g10_retry_bound.check),
    Checker("G11", g11_conservation.check, frozenset({_DRAIN}), reads_journal=False),
    Checker("G12", g12_one_leader.check, frozenset({_JOURNAL})),
    Checker("G13", g13_idempotent.check),
    Checker("G14", g14_prompt_delivery.check, frozenset({_REPLIES, _JOURNAL}), reads_journal=False),
    Checker("G15", g15_never_stale.check),
    Checker("G16", g16_key_limit.check, reads_journal=False),
    Checker("G17", g17_one_result.check, reads_journal=False),
)

__all__ = ["CHECKERS", "Checker", "Need"]
