"""The Sentinel that a guard asks for a failover."""

from dataclasses import replace

import pytest

from ddq.node.terms.choice import Choice, Peer, combine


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
