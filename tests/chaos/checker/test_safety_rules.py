"""Each safety rule reports its planted mistake, and nothing that the samples do not prove."""

import pytest

from chaos.history.notes import FaultNote, NodeNote, RoleNote
from chaos.history.synthetic import SyntheticHistory
from tests.chaos.checker.test_promises import explanation, judged

HEALTHY = ("master d2 d3", "replica d1", "replica d1")
WITHOUT_D3 = ("master d2", "replica d1", "stopped")
PROMOTED = ("stopped", "master", "replica")
FAILED_OVER = ("stopped", "master d3", "replica d2")
SHUT_DOWN = ("stopped",) * 3


class SampledHistory(SyntheticHistory):
    """A history with samples of three data nodes, which begins with a healthy store."""

    def __init__(self):
        super().__init__()
        self.settings.durability = "fast"
        self.data_ms = dict.fromkeys(("d1", "d2", "d3"), self.now_ms)
        self.starts = dict.fromkeys(self.data_ms, 0)
        self.elect("d1")
        self.stay(HEALTHY, 3)

    def elect(self, node):
        self.note(node, "role", RoleNote("master"))

    def stay(self, nodes, seconds=0.5):
        """Sample the nodes, each given as its state and links, four times a second."""
        for _ in range(round(4 * seconds)):
            asked_ns = self.now_ns
            self.wait(0.01)
            for name, words in zip(self.data_ms, nodes, strict=True):
                state, *links = words.split()
                self.starts[name] += state == "stopped"
                answer = (f"run {self.starts[name]}", links, self.data_ms[name])
                answers = state in {"master", "replica"}
                self.note(name, "node", NodeNote(state, asked_ns, *(answer if answers else ())))
            self.wait(0.24)

    def write(self, replicas_acked, reaches="d1 d2 d3", durability="quorum"):
        self.enqueue(f"task-{len(self.events)}", delay_ms=3_600_000)
        self.events[-1]["reply"].update(durability=durability, replicas_acked=replicas_acked)
        self.data_ms |= dict.fromkeys(reaches.split(), self.events[-1]["reply"]["store_ms"])


@pytest.fixture
def history():
    return SampledHistory()


@pytest.fixture
def expect(history, tmp_path):
    def check(report, *, terms=True):
        results = judged(tmp_path, history, replicas=2, terms=terms)
        assert results.verdict == ("INVALID" if report else "VALID"), explanation(results)
        assert report in explanation(results)

    return check


@pytest.mark.parametrize(
    ("terms", "replicas_acked", "report"),
    [(True, 1, ""), (False, 2, ""), (False, 1, "without terms needs every data node")],
)
def test_a_majority_confirms_only_under_terms(history, expect, terms, replicas_acked, report):
    history.write(replicas_acked)
    history.stay(HEALTHY)
    expect(report, terms=terms)


@pytest.mark.parametrize("replicas_acked", [1, 2])
@pytest.mark.parametrize(
    ("d3", "report"),
    [
        ("stopped", "but d3 was stopped"),
        ("paused", "but d3 was paused"),
        ("replica d1", "but d3 still had only older data"),
        ("unknown", ""),
    ],
)
def test_a_receipt_counts_only_nodes_with_the_write(history, expect, d3, report, replicas_acked):
    history.stay(nodes := (*HEALTHY[:2], d3))
    history.write(replicas_acked, "d1 d2")
    history.stay(nodes, 2)
    expect(report if replicas_acked == 2 else "")


def test_a_node_that_has_restarted_may_have_had_the_write(history, expect):
    history.write(2, "d1 d2")
    history.starts["d3"] += 1
    history.stay(HEALTHY)
    expect("")


def test_a_node_may_have_run_while_the_harness_was_stalled(history, expect):
    history.stay(WITHOUT_D3)
    history.wait(3)
    history.write(2)
    history.stay(WITHOUT_D3, 2)
    expect("")


@pytest.mark.parametrize(
    ("durability", "after", "report"),
    [
        ("quorum", FAILED_OVER, "although d1 and d3 had newer data; the master lacked the enqueue"),
        pytest.param("fast", FAILED_OVER, "", id="the write needed no replica"),
        pytest.param("quorum", PROMOTED, "", id="no replica follows"),
    ],
)
def test_a_new_master_has_every_confirmed_write(history, expect, durability, after, report):
    history.write(1, "d1 d3", durability)
    history.stay(HEALTHY)
    history.elect("d2")
    history.stay(after)
    expect(report)


@pytest.mark.parametrize(
    ("ahead", "after", "detail", "report"),
    [
        ([], HEALTHY, "master d1", ""),
        (["d2"], HEALTHY, "master d1", ""),
        (["d2", "d3"], HEALTHY, "master d1", "d2 and d3 had newer data when the store was shut"),
        ([], WITHOUT_D3, "master d1", "had not compared its data with that of d3"),
        ([], WITHOUT_D3, "master d1, elected 127.0.1.1:7000", ""),
    ],
)
def test_a_cold_start_compares_all_nodes(history, expect, *, ahead, after, detail, report):
    history.write(2)
    history.fault("cold-start", "all-hosts", "inject")
    history.data_ms |= dict.fromkeys(ahead, history.now_ms + 1)
    history.stay(HEALTHY)
    history.stay(SHUT_DOWN, 2)
    history.stay(after, 2)
    history.note("nemesis", "fault", FaultNote("cold-start", "all-hosts", "heal", detail=detail))
    expect(report)


@pytest.mark.parametrize(("reaches", "verdict"), [("d1 d2", "VALID"), ("d1 d3", "INVALID")])
def test_a_leader_needs_the_data_whichever_node_the_sentinels_promote(
    history, tmp_path, reaches, verdict
):
    history.write(1, reaches)
    history.stay(HEALTHY)
    history.stay(("stopped", "replica", "promoted"))
    history.elect("d2")
    history.stay(FAILED_OVER)
    history.write(1)
    history.stay(FAILED_OVER, 2)
    results = judged(tmp_path, history, replicas=2, terms=True)
    assert results.verdict == verdict, explanation(results)
