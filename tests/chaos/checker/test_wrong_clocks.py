"""A wrong clock blurs the store's times around its fault, and nowhere else."""

from chaos.checker.facts.timeline import MS
from chaos.checker.judge import judge
from chaos.history.synthetic import SyntheticHistory, write_run


def test_an_offset_that_only_a_slow_reply_shows_blurs_the_times_near_the_fault(tmp_path):
    history = SyntheticHistory()
    history.enqueue("long before")
    before_ms = history.now_ms
    history.wait(10)
    history.fault("clock-jump", "master", "inject")
    history.enqueue("during")
    history.wait(0.2)
    true_ns, stamped_ms = history.now_ns, history.now_ms + 500
    history.events[-1]["time_ns"] = true_ns
    history.events[-1]["reply"]["store_ms"] = stamped_ms
    history.fault("clock-jump", "master", "heal")
    view = judge(write_run(tmp_path, history, drained=False)).view
    first_ns, last_ns = view.store_span_ns(stamped_ms)
    assert first_ns <= true_ns <= last_ns
    first_ns, last_ns = view.store_span_ns(before_ms)
    assert last_ns - first_ns < 100 * MS
