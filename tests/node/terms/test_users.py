"""A guard's response to users and passwords that an operator has changed."""

import contextlib

import pytest

from ddq.node.guard.access import Access, Sentinels
from ddq.node.guard.advice import problem
from ddq.node.guard.choice import Choice
from ddq.node.guard.membership import group_of
from ddq.node.guard.observer import Observer
from ddq.node.guard.plan import plan
from ddq.node.guard.state import user_of
from ddq.node.local.config import Directives
from tests.node.terms.test_commands import new_store, start, state

__all__ = ["start"]
pytestmark = pytest.mark.slow


async def test_only_the_leader_of_a_term_keeps_its_user(start):
    nodes = leader, replica, _ = await new_store(start)
    strays = {leader: user_of(0), replica: user_of(1)}
    for node, user in strays.items():
        await node("ACL", "SETUSER", user, "on")
    group = group_of([await state(node) for node in nodes], (), None)
    repairs = plan(group, Choice(leader.address), "default")
    assert [(each.node, *each.commands) for each in repairs] == [
        (node.address, ("ACL", "DELUSER", user)) for node, user in strays.items()
    ]


async def test_a_guard_that_no_node_admits_says_so(start):
    node = await start()
    await node("CONFIG", "SET", "requirepass", "new")
    access = Access(Directives("", "old"), None, Sentinels([], "mymaster"), (None, None))
    with contextlib.closing(Observer(access, [node.address], node.address)) as observer:
        assert "rejects the login" in problem(observer, *await observer.observe())
