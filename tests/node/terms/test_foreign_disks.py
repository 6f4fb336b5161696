"""A node starts with the disk of another store, or with a disk from before its store had terms.

The searches run the real guards. Their reference is the test's own record of who wrote each disk.
"""

import contextlib
import shutil

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ddq.node.guard.state import user_at_start, user_of
from ddq.store.term import Stamp
from tests import profiles
from tests.node.terms.fake_access import address
from tests.node.terms.fake_nodes import Data
from tests.node.terms.fake_store import FakeStore
from tests.node.terms.site import PATIENCE_S, running

OWN_DISK = Data(writes=(-1, -2), offset=9)
FOREIGN = "has the data of another store"


def foreign_disk(hosts):
    members = {address(host): f"old-{host}" for host in hosts}
    return Data(Stamp(7, 3, "old-A", members, "other", enabled=True), (-3, -4, -5), offset=99)


def play(store, data):
    """Let guards, Sentinels and replication act in a random order, with random cuts."""
    hosts = st.sampled_from(store.members)
    for _ in range(data.draw(st.integers(1, 4))):
        store.isolate(data.draw(st.sets(hosts, max_size=2)))
        data.draw(st.sampled_from([store.name, store.promote]))(data.draw(hosts))
        for host in data.draw(st.permutations(store.members)):
            store.act(host)
            store.replicate()


@pytest.mark.search
@profiles.LONG
@given(data=st.data(), members=st.sampled_from(["ABC", "ABCDE"]))
def test_no_guard_replaces_the_data_of_a_store_without_terms(data, members):
    order = data.draw(st.permutations(members))
    foreign_count = data.draw(st.integers(1, len(members) // 2))
    empty_count = data.draw(st.integers(0, len(members) - 2 * foreign_count))
    foreign, own = order[:foreign_count], order[foreign_count + empty_count :]
    foreign_hosts = data.draw(st.sampled_from([members, "PQR"]))
    # A restarted node makes the promise 0 if the foreign data looks like a later state of its own.
    # If the addresses are the same too, nothing tells the stores apart.
    promising = data.draw(st.sets(st.sampled_from(own))) if foreign_hosts != members else ()
    disks = dict.fromkeys(members, Data())
    disks |= dict.fromkeys(own, OWN_DISK)
    disks |= dict.fromkeys(foreign, foreign_disk(foreign_hosts))
    with contextlib.closing(FakeStore(members)) as store:
        for host, disk in disks.items():
            is_running = host in own and host not in promising
            user = "default" if is_running else user_at_start(disk.stamp.term)
            store.restart_with(host, disk, user)
        play(store, data)
        assert {host: store.nodes[host].data.writes for host in own + foreign} == {
            host: disks[host].writes for host in own + foreign
        }


@pytest.mark.search
@profiles.LONG
@given(data=st.data(), members=st.sampled_from(["ABC", "ABCDE"]))
def test_disks_from_before_the_terms_are_brought_up_to_date(data, members):
    order = data.draw(st.permutations(members))
    is_cold = data.draw(st.booleans())
    old = order[: data.draw(st.integers(1, len(members) - 1))]
    with contextlib.closing(FakeStore(members)) as store:
        store.write("A")
        store.replicate()
        assert store.confirmed
        for host in members if is_cold else ():
            store.restart(host)
        for host in old:
            store.restart_with(host, OWN_DISK, user_of(0))
        store.check_calm(order[-1])


@pytest.mark.slow
@pytest.mark.parametrize("role", [0, 2], ids=["master", "replica"])
async def test_a_store_goes_on_beside_a_foreign_disk(tmp_path, role):
    for name in "other", "own":
        (tmp_path / name).mkdir()
    async with running(tmp_path / "other") as other:
        disk = other.config(other.data[0]).parent
    async with running(tmp_path / "own") as site:
        await site.until_written(20)
        node = (await site.roles())[role]
        folder = site.config(node).parent
        await site.kill(node)
        shutil.rmtree(folder)
        shutil.copytree(disk, folder)
        await site.restart(node)
        await site.until_it_says(node, FOREIGN, PATIENCE_S)
        await site.until_written(3)
        _, status = await site.ddq("cold-start", "status")
        assert FOREIGN in status
        assert "elect" not in status

        await site.kill(node)
        shutil.rmtree(folder)
        folder.mkdir()
        await site.restart(node)
        await site.assert_whole()
