"""The many unknown outcomes of a storm must not exhaust the search for an order."""

from chaos.checker.bounds import Bounds
from chaos.checker.judge import judge
from chaos.checker.search.search import Search, denials
from chaos.history.operations import Redrive, RetrySettings
from chaos.history.synthetic import SyntheticHistory, write_run


def test_a_redrive_without_a_reply_does_not_revive_a_task_for_each_lost_retrieve(tmp_path):
    history = SyntheticHistory(policy=RetrySettings(1, 0, 0, 1.0, 0.0))
    history.op("o", "redrive", Redrive(history.topic, []), None, None, lost=True)
    history.enqueue("a")
    history.promote()
    for number in range(100):
        history.retrieve(process=f"w{number}", lease_ms=1, lost=True, arrives=False)
    lease = history.lease()
    history.cancel("a")
    history.ack(lease)
    view = judge(write_run(tmp_path, history), Bounds(search_nodes=50)).view
    for op in view.lost_retrieves:
        op.fate = "unknown"
    case = view.grouped.case(history.topic, "a")
    case.deliveries[0].lease.attempt = 2  # No order fits, so the search has to try them all.
    assert not Search(view, case, denials(case)).explains()
