"""The short set runs its four parts, and reports the worst verdict and the storm's counts."""

from contextlib import nullcontext
from unittest import mock

import pytest

from chaos.checker.verdict import Verdict
from chaos.cli.app import main
from chaos.clusters import ClusterError
from chaos.faults import Mode
from chaos.runner.campaign import RunOutcome

LEFT_OUT = ["partition faults (iptables is not installed)"]
COUNTS = {
    "faults verified": 40,
    "failovers": 13,
    "recoveries judged": 7,
    "deposed schedulers": 6,
    "cancel races": 1_200,
}


@pytest.mark.parametrize(
    ("storm", "outbox", "flags", "status", "summary"),
    [
        ("VALID", Verdict.VALID, [], 0, "storm VALID, outbox VALID;"),
        ("VALID", Verdict.INVALID, [], 1, "storm VALID, outbox INVALID;"),
        ("INVALID", ClusterError("no start"), [], 1, "storm INVALID, outbox FAILED;"),
        ("INVALID", Verdict.VALID, ["--fail-fast"], 1, "storm INVALID, outbox VALID;"),
    ],
)
def test_the_short_set_ends_with_its_counts(*, storm, outbox, flags, status, summary, capsys):
    run_one = mock.Mock(return_value=RunOutcome("storm", storm, measured=COUNTS, left_out=LEFT_OUT))
    start = mock.Mock(return_value=nullcontext(lambda _: RunOutcome("simulation", "VALID")))
    with mock.patch.multiple(
        "chaos.cli.short",
        started_simulation=start,
        run_drills=lambda *_: RunOutcome("drills", "VALID"),
        run_one=run_one,
        play_outbox_run=mock.Mock(side_effect=[outbox]),
    ):
        assert main(["short", "--cluster=docker", "--seed=7", "--durability=all", *flags]) == status
    (request,) = start.call_args.args
    assert request.seed == 7 * request.seeds_count
    plan = run_one.call_args.args[0]
    assert (plan.scenario, plan.seed, plan.mode) == ("storm", 7, Mode.ALL)
    *_, verdicts, counts = capsys.readouterr().out.splitlines()
    assert verdicts.startswith(f"simulation VALID, drills VALID, {summary}")
    assert (
        counts
        == "counted: 40 faults verified, 13 failovers, 7 recoveries judged, 6 deposed schedulers, "
        "1,200 cancel races; not tested: partition faults"
    )
