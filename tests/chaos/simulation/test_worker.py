"""The simulation passes the library's Worker and client, and finds bugs that are planted there."""

from unittest import mock

import pytest

from chaos.simulation.machine.network import Network
from chaos.simulation.plan import Fault, Plan, Round
from chaos.simulation.run import play
from chaos.simulation.setup import Setup
from ddq.client.rpc.connection import Connection
from ddq.client.rpc.stream import CallStream
from ddq.worker.execution import RETURNED

pytestmark = pytest.mark.long
FAULTS = [
    Fault("pause", "worker", begin_s=0.5, hold_s=2.5),
    Fault("kill", "worker", pick=1, begin_s=1.0, hold_s=0.5, number=1),
    Fault("kill", "server", begin_s=2.0, hold_s=1.0, number=2),
]
PLAN = Plan(0, Setup(down_after_s=1.0, runs_worker=True), [Round(FAULTS, is_storm=True)])


def test_a_plan_with_the_worker_is_valid_and_replays_exactly(engine, tmp_path_factory):
    first, second = (play(engine, PLAN, tmp_path_factory.mktemp("run")) for _ in range(2))
    assert not first.findings
    assert first.digest == second.digest


def skip_heartbeats(_, executions, _now_s):
    for each in executions:
        each.beat_s = float("inf")


@pytest.mark.parametrize(
    ("method", "bug", "symptom"),
    [
        ("heartbeater.Heartbeater._send", skip_heartbeats, "although all calls got prompt replies"),
        ("handlers.Handlers.cancel", lambda *_: None, "continued after a heartbeat was refused"),
        ("handlers._failed", lambda _: RETURNED, "but the Worker sent 'ack'"),
    ],
    ids=["no heartbeat", "no cancel", "ack of a failure"],
)
def test_a_broken_worker_is_found(engine, tmp_path, monkeypatch, method, bug, symptom):
    monkeypatch.setattr(f"ddq.worker.{method}", bug)
    assert symptom in "\n".join(map(str, play(engine, PLAN, tmp_path).findings))


def test_clients_multiplex_and_leave_a_server_that_has_lost_the_store(engine, tmp_path):
    faults = [Fault("cut", "server", hold_s=7.0)]
    plan = Plan(0, Setup(down_after_s=1.0), [Round(faults, is_storm=True)])
    with (
        mock.patch.object(CallStream, "call", autospec=True, side_effect=CallStream.call) as call,
        mock.patch.object(
            Connection, "_leave_for", autospec=True, side_effect=Connection._leave_for
        ) as leave,
    ):
        assert not play(engine, plan, tmp_path).findings
    assert call.called
    assert leave.called


def test_a_digest_does_not_depend_on_the_path_of_the_checkout(engine, tmp_path, monkeypatch):
    sent, trace = [], Network.trace

    def noted(network, receiver, message):
        sent.append(message if type(message) is bytes else b"")
        trace(network, receiver, message)

    monkeypatch.setattr(Network, "trace", noted)
    play(engine, PLAN, tmp_path)
    assert any(b"Error" in message for message in sent), "no handler has failed"
    assert not any(b"worker_handlers.py" in message for message in sent)
