"""Whether the Sentinels agree, and which of them a guard asks for a failover."""

from dataclasses import replace
from unittest import mock

import pytest

from ddq.node.guard.choice import Choice, Peer, combine, read_choice
from ddq.node.guard.link import LinkError
from tests.node.terms.fake_nodes import encoded


def reports(addresses, listed):
    peers = tuple(Peer(at, f"id{number}", True) for number, at in enumerate(listed))
    return [
        Choice("10.0.0.1:6379", sentinel=at, run_id=f"id{number}", peers=peers)
        for number, at in enumerate(addresses)
    ]


IPS = ["10.0.0.1:26379", "10.0.0.2:26379", "10.0.0.3:26379"]
NAMES = ["one:26379", "two:26379", "three:26379"]
ONE_HOST = ["10.0.0.1:26379", "10.0.0.1:26380", "10.0.0.1:26381"]


@pytest.mark.parametrize(
    ("addresses", "listed", "sick", "asked"),
    [
        (IPS, IPS, ["10.0.0.1:6379"], IPS[1]),
        (IPS, [], ["10.0.0.1:6379", "10.0.0.2:6379"], IPS[2]),
        (NAMES, IPS, ["10.0.0.1:6379"], NAMES[1]),
        (ONE_HOST, ONE_HOST, ["10.0.0.1:6379"], ONE_HOST[0]),
        (["::1:26379", "::2:26379"], [], ["::1:6379"], "::2:26379"),
    ],
    ids=["by address", "two sick hosts", "by name", "a store on one host", "IPv6"],
)
def test_a_sentinel_on_a_healthy_host_is_preferred(addresses, listed, sick, asked):
    assert combine(reports(addresses, listed), 3).sentinel_apart_from(sick) == asked


def test_an_idle_sentinel_beside_the_sick_node_is_better_than_a_busy_one():
    first, *others = reports(IPS, IPS)
    choice = combine([first, *(replace(each, is_idle=False) for each in others)], 3)
    assert choice.sentinel_apart_from(["10.0.0.1:6379"]) == IPS[0]


@pytest.mark.parametrize(
    ("views", "is_agreed"),
    [
        ([("a", "master"), ("a", "master"), ("a", "s_down,master")], True),
        ([("a", "master"), ("a", "s_down,master"), ("a", "s_down,o_down,master")], False),
        ([("a", "master")], False),
        ([("a", "master"), ("old", "s_down,master,failover_in_progress")], True),
    ],
    ids=["up", "down", "a minority", "only the replaced master is down"],
)
async def test_the_sentinels_agree_only_on_a_node_that_most_consider_up(views, is_agreed):
    async def report(watched, flags):
        state = ["ip", watched, "port", 1, "flags", flags]
        state += ["config-epoch", 1, "down-after-milliseconds", 5_000]
        link = mock.Mock(send=mock.AsyncMock(return_value=[[b"a", b"1"], encoded(state), b""]))
        return await read_choice("main", "sentinel:1", link)

    choice = combine([await report(*view) for view in views], 3)
    assert (choice.named, choice.is_agreed) == ("a:1", is_agreed)


async def test_a_wrong_master_name_is_explained():
    link = mock.Mock(send=mock.AsyncMock(return_value=[None, Exception("No such master"), b""]))
    with pytest.raises(LinkError, match="No such master; check --master-name"):
        await read_choice("other", "sentinel:1", link)
