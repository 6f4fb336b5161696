"""Directed simulations: with the mistake a promise breaks, without it none does."""

from __future__ import annotations

import pytest

from ddq.errors import DdqError
from ddq.store.pipeline.every_node_sender import EveryNodeSender
from ddq.store.schema.scripts import load_scripts
from tests.bugs.registry import BUGS, texts_of
from tests.stateful.directed import (
    enqueued_beside_a_promotion,
    lost_enqueue,
    repeat_of_a_lost_reply,
)

BY_NAME = {bug.name: bug for bug in BUGS}
POINTLESS = "the simulation has lost its point"


def test_a_repeat_is_not_acknowledged_before_its_first_is_replicated(engine):
    """The repeat finds the task, on a new connection that has written nothing before."""
    result, is_held = repeat_of_a_lost_reply(engine)
    assert isinstance(result, DdqError)
    assert not is_held


def test_without_its_write_it_would_be(engine):
    scripts = load_scripts(texts_of(BY_NAME["dedup path does not write"]))
    assert lost_enqueue(repeat_of_a_lost_reply, engine, scripts), POINTLESS


@pytest.mark.parametrize("name", ["reads do not wait", "refusals do not wait"])
def test_a_deposed_master_does_not_deny_what_it_never_had(engine, name):
    """It never had the task: its "not found" is false, and is sent only with the mutation."""
    bug = BY_NAME[name]
    assert not bug.directed(engine, None)
    with bug.patch():
        assert bug.directed(engine, None), POINTLESS


def test_a_majority_without_terms_confirms_nothing(engine):
    result, is_held = enqueued_beside_a_promotion(engine)
    assert isinstance(result, DdqError)
    assert not is_held
    assert "needs every data node (not replicating from" in str(result)


def test_with_a_majority_the_task_would_be_lost(engine, monkeypatch):
    monkeypatch.setattr(EveryNodeSender, "_needed_count", lambda *_: 1)
    assert lost_enqueue(enqueued_beside_a_promotion, engine, None), POINTLESS
