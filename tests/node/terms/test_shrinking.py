"""An election drops lost hosts from the members only if every survivor is set up for that."""

import contextlib

import pytest

from ddq.node.guard import requests
from tests.node.terms.fake_store import FakeStore
from tests.node.terms.test_closed_connections import finish, operator


@pytest.mark.parametrize(("changed", "members"), [("ABC", "ABC"), ("AB", "ABCDE"), ("", "ABCDE")])
def test_the_members_after_an_election_with_three_peers(changed, members):
    with contextlib.closing(FakeStore("ABCDE")) as store:
        store.write("A")
        store.replicate("DE")
        for host in "DE":
            store.stop(host)
        store.peers.update(dict.fromkeys(changed, "ABC"))
        for host in "ABC":
            store.restart(host)
        store.step("ABC")
        finish(store.loop, requests.elect(operator(store), "A:1"))
        store.members = members
        store.check_calm("A")
        for host in "DE":
            store.restart(host)
            store.act(host)
        store.check_calm("B")
