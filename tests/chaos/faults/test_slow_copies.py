"""Which nodes get the delay that makes a full copy slow."""

from unittest import mock

import pytest

from chaos.eventually import eventually
from chaos.faults.slow_copies import DELAY_US, KEYS_COUNT, SlowCopies


class Store:
    """One node, which keeps its delay in memory only."""

    data = ("d1",)

    def __init__(self, info=""):
        self.info, self.delay_us, self.keys, self.is_up = info, None, (), True
        self.wait_for_master = self.wait_until_in_sync = mock.AsyncMock()

    async def command(self, _node, name, *words):
        if not self.is_up:
            self.is_up = True
            raise ConnectionRefusedError
        if name == "MSET":
            self.keys = words[::2]
        elif name == "CONFIG":
            self.delay_us = int(words[-1])
        return self.info.replace(" ", "\r\n")

    async def next_delay_us(self):
        self.delay_us = None
        await eventually(lambda: self.delay_us is not None, 10)
        return self.delay_us


@pytest.fixture(autouse=True)
def _poll_often(monkeypatch):
    monkeypatch.setattr("chaos.faults.slow_copies._POLL_S", 0.001)


@pytest.mark.parametrize(
    ("info", "delay_us"),
    [
        ("role:master aof_current_size:9000000", DELAY_US),
        ("master_link_status:down master_sync_in_progress:0", DELAY_US),
        ("master_sync_in_progress:1", 0),
        ("aof_rewrite_scheduled:1", 0),
        ("aof_current_size:66000000 aof_base_size:1000", 0),
        ("aof_current_size:66000000 aof_base_size:60000000", DELAY_US),
    ],
)
async def test_a_node_has_the_delay_unless_it_is_about_to_rewrite_its_log(info, delay_us):
    copies = SlowCopies(store := Store(info))
    async with copies.running():
        copies.is_on = True
        assert await store.next_delay_us() == delay_us


async def test_the_delay_returns_after_a_restart_and_ends_with_the_storm():
    copies = SlowCopies(store := Store())
    async with copies.running():
        assert await store.next_delay_us() == 0
        copies.is_on, store.is_up = True, False
        assert await store.next_delay_us() == DELAY_US
    assert store.delay_us == 0
    assert len(set(store.keys)) == KEYS_COUNT
    assert not any(key.startswith("ddq") for key in store.keys)
