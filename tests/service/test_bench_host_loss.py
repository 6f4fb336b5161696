"""What `make bench-host-loss` plans, and what it concludes from its measurements."""

from collections import Counter
from dataclasses import replace

import pytest

from tests.bench.host_loss import Loss, Outcome, Writes, draw, exit_code, line, summary

BUSY = Outcome(Loss(1, "silent", "busy", 1.0, 0.0), 3.0, 5.0, 0, acked=100, lost=0)


def test_a_seed_plans_every_kind_of_loss():
    losses = draw(7, 20)
    assert losses == draw(7, 20) != draw(8, 20)
    assert list(Counter((each.host, each.activity) for each in losses).values()) == [5] * 4
    for each in losses:
        assert (each.request_s == 0) == (each.activity == "busy")


@pytest.mark.parametrize(("request_s", "delay_s"), [(0.0, 2.0), (2.5, 2.0), (4.5, 0.5)])
def test_the_delay_runs_from_the_replica_or_from_a_later_request(request_s, delay_s):
    assert replace(BUSY, loss=replace(BUSY.loss, request_s=request_s)).delay_s == delay_s


def test_a_late_reply_of_the_old_master_does_not_end_the_outage():
    writes = Writes(None, {"in flight": (9.99, 10.01)})
    assert writes.first_ack_s(lost_s=10.0, promoted_s=13.0) is None
    writes.acked["retried"] = (9.99, 15.0)
    assert writes.first_ack_s(lost_s=10.0, promoted_s=13.0) == 15.0


def test_a_lost_task_fails_the_run_and_a_long_delay_fails_a_strict_one():
    slow, lossy = replace(BUSY, acked_s=7.0), replace(BUSY, lost=2)
    assert [exit_code([BUSY, each], strict=False) for each in (BUSY, slow, lossy)] == [0, 0, 1]
    assert [exit_code([BUSY, each], strict=True) for each in (BUSY, slow, lossy)] == [0, 1, 1]
    assert line(slow).endswith("OVER")
    assert summary([BUSY, slow, lossy]) == (
        "3 losses: median 2.00 s, maximum 4.00 s, 1 over 3 s; 2 of 300 acknowledged tasks lost"
    )
