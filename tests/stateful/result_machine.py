"""Level 2 for results (G17): QueueMachine's rules with results in their acks, and the budget."""

from __future__ import annotations

import itertools
from dataclasses import replace
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from models import operations as ops
from models.results import RESULT_MAX_BYTES
from tests.stateful.machine import ALL_IDS, FOLLOW, IDS, QueueMachine

SIZES = {"small": 4, "empty": 0, "largest": RESULT_MAX_BYTES, "oversized": RESULT_MAX_BYTES + 1}
KINDS = (*SIZES, "plain", "dropped", "dropped with bytes", "with short form")
BUDGETS_BYTES = (64 << 20, 8, 7, RESULT_MAX_BYTES, 0)
BEFORE = ("nothing", "snooze", "expiry", "superseded", "revoke", "successor")
"""What happens to a lease before its ack."""
AFTER = ("purge", "reuse", "collect")
"""What happens to the tombstone."""


class ResultMachine(QueueMachine):
    """Gives acks results from a repeating pattern. Each retry of an ack has other bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.choose_results(["small"], BUDGETS_BYTES[0])

    @initialize(
        kinds=st.lists(st.sampled_from(KINDS), min_size=1, max_size=5),
        budget_bytes=st.sampled_from(BUDGETS_BYTES),
    )
    def choose_results(self, kinds: list[str], budget_bytes: int) -> None:
        self.kinds, self.budget_bytes = itertools.cycle(kinds), budget_bytes

    def as_sent(self, *operations: Any, request_id: str) -> tuple[Any, str]:
        """Add the next result to each ack that has no result."""
        return super().as_sent(*map(self._with_result, operations), request_id=request_id)

    def _with_result(self, op: Any) -> Any:
        if not isinstance(op, ops.Ack) or op.reports_result:
            return op
        kind = next(self.kinds)
        size_bytes = SIZES.get(kind, 4)
        result = self._new_token()[-3:].ljust(size_bytes, b"\xff")[:size_bytes]
        return replace(
            op, result=None if kind in {"plain", "dropped"} else result,
            result_dropped=kind.startswith("dropped"), budget_bytes=self.budget_bytes,
            short_result=result[:2] if kind == "with short form" else None,
        )  # fmt: skip

    @rule(task_id=IDS, before=st.sampled_from(BEFORE), after=st.sampled_from(AFTER))
    def result_is_stored_and_goes(self, task_id: str, before: str, after: str) -> None:
        """The ack is retried, and the result is read, before and after the tombstone changes."""
        self._renew(task_id, policy=ops.Policy(3, 0))
        self.retrieve_some(4, 100)
        if before == "snooze":
            # A result takes the place of the snooze reason in the stored record.
            self.ask(ops.Snooze(*self._lease_of(task_id), reason="busy"))
            self.deliver_again(100)
        lease = self._lease_of(task_id)
        if before in {"expiry", "superseded"}:
            self.lapse(100)
        if before == "superseded":
            self.deliver_again(100)
        elif before == "revoke":
            self.ask(ops.Cancel(task_id, revoke=True))
        elif before == "successor":
            self.ask(ops.Enqueue(task_id, b"two", on_conflict=FOLLOW))
        for each in (lease, self._lease_of(task_id), lease):
            self._ack_and_read(each)
        self.ask(ops.List(ops.State.SUCCEEDED, 10))
        if after == "purge":
            self.ask(ops.Purge(10), request_id=self._request_id("new"))
        elif after == "reuse":
            self._renew(task_id)
        else:
            self.now_ms += self.spec.settings.retention_ms
            self.ask(ops.Collect(500))
        self._ack_and_read(lease)

    def _ack_and_read(self, lease: tuple[str, bytes]) -> None:
        self.ask(ops.Ack(*lease))
        self.same_state()
        self.ask(ops.Get(lease[0]))

    @rule(
        retention_ms=st.sampled_from([12_000, 3_600_000, 0]),
        later_ms=st.sampled_from([0, 5_999, 6_000, 24_000]),
    )
    def budget_runs_out(self, retention_ms: int, later_ms: int) -> None:
        """Three batches each offer twice the budget. The retention may shrink after the first."""
        for kept_ms, pause_ms in ((retention_ms, 0), (12_000, 0), (12_000, later_ms)):
            self.now_ms += pause_ms
            self.ask(ops.Configure(retention_ms=kept_ms))
            for task_id in ALL_IDS:
                self._renew(task_id)
            request_id = self._request_id("new")
            self.retrieve_some(4, 1_000, request_id)
            leases = self._each_once([self._lease_of(each) for each in ALL_IDS])
            self.ask(*(ops.Ack(*lease, b"four", budget_bytes=8) for lease in leases))
            self.retrieve_some(4, 1_000, request_id)  # This retry meets the results.
            self.same_state()
