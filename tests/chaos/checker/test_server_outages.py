"""A server that cannot confirm writes excuses late deliveries only to its own workers."""

import pytest

from chaos.checker.excuses.calm import CALM
from chaos.checker.judge import judge
from chaos.faults import Mode
from chaos.history.callers import SERVERS_COUNT, describe_caller
from chaos.history.notes import CreditNote, PhaseNote
from chaos.history.synthetic import SyntheticHistory, write_run
from chaos.systems.ddq.options import SystemOptions
from tests.chaos.checker.test_promises import broken, explanation

HOUR_MS = 3_600_000


def stalled_api1(worker, *, streams, fault=True, phase="fault", confirmed="p1", fails=False):
    """A task is ready for 3 s, in which the writes of p0 fail and those of another caller work."""
    history = SyntheticHistory()
    if fault:
        history.fault("partition-host", "replica-host", "inject")
    history.note("harness", "phase", PhaseNote(phase))
    history.enqueue("a")
    history.promote()
    if streams:
        history.note("s", "credit", CreditNote(1))
    for n in range(15):
        history.enqueue(f"stalled{n}", process=f"p0.{n}", lost=True, arrives=False)
        history.enqueue(f"served{n}", process=confirmed, delay_ms=HOUR_MS)
        history.wait(0.2)
    if fails:
        history.retrieve(process=f"{worker}r", lost=True, arrives=False)
    (lease,) = history.retrieve(process=f"{worker}s1", request_id="s/1" if streams else "")
    history.ack(lease)
    if not streams:
        history.retrieve(process=worker)
        begun, over = history.events[-2:]
        begun["time_ns"], over["time_ns"] = 1_500_000_000, 1_502_000_000
        history.events.sort(key=lambda event: event["time_ns"])
    history.note("harness", "phase", PhaseNote("drain"))
    return history


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(
    ("worker", "options", "late"),
    [
        pytest.param("w3", {}, False, id="the same server"),
        pytest.param("w1", {}, True, id="another server"),
        pytest.param("w1", {"fails": True}, False, id="moved to the stalled server"),
        pytest.param("w3", {"confirmed": "w3e1"}, True, id="moved to a working server"),
        pytest.param("w3", {"fault": False}, True, id="no fault"),
        pytest.param("w3", {"phase": CALM}, True, id="never recovers"),
    ],
)
def test_only_the_workers_of_a_stalled_server_are_excused(tmp_path, worker, options, late, streams):
    history = stalled_api1(worker, streams=streams, **options)
    results = judge(write_run(tmp_path, history, drained=False, one_master=True)).results
    assert broken(results) == ({"G14"} if late else set())
    assert (f"waiting: {describe_caller(worker)}" in explanation(results)) == late


def test_the_name_of_a_process_gives_its_caller_and_server():
    assert SystemOptions(Mode.QUORUM).apis == SERVERS_COUNT
    assert describe_caller("w4x92d1ecs1.2") == "w4 (first server: api2)"
    assert describe_caller("p0api3.1") == "p0api3 (first server: api3)"
    assert describe_caller("v.1") == "v"


@pytest.mark.parametrize(
    ("takes_s", "count", "until_s"), [(0.3, 9, []), (2, 1, [4]), (20, 1, [32])]
)
def test_a_stall_excuses_at_most_twice_its_length(tmp_path, takes_s, count, until_s):
    history = SyntheticHistory()
    history.fault("partition-host", "replica-host", "inject")
    for n in range(count):
        history.enqueue(f"slow{n}", process="p0", delay_ms=HOUR_MS)
        history.wait(takes_s)
        history.events[-1]["time_ns"] = history.now_ns
    outages = judge(write_run(tmp_path, history, drained=False)).view.excuses.server_outages
    assert [round(end_ns / 1e9) for _, end_ns in outages.of_worker("w0").intervals] == until_s
