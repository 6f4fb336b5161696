"""The behaviours of a Sentinel on which a verdict of the simulation rests."""

import asyncio

import pytest

from chaos.clusters.resp import as_pairs
from chaos.simulation.store import failover, sentinel, watch
from tests.chaos.simulation.conformance.stage import (
    CLOSED,
    KEYS_COUNT,
    RealStage,
    now_s,
    on_both,
    until,
)

STATES = ("select-slave", "send-slaveof-noone", "wait-promotion", "reconf-slaves")
STEPS = [f"+failover-state-{state}" for state in STATES]
PERIODS_S = {
    "INFO-PERIOD": watch.INFO_S,
    "PING-PERIOD": watch.PING_S,
    "ASK-PERIOD": watch.PING_S,
    "PUBLISH-PERIOD": watch.HELLO_S,
    "MIN-LINK-RECONNECT-PERIOD": watch.LINK_AGE_MIN_S,
    "TILT-TRIGGER": sentinel.TILT_GAP_S,
    "TILT-PERIOD": sentinel.TILT_S,
    "ELECTION-TIMEOUT": failover.ELECTION_TIMEOUT_S,
}
OTHER, THIRD = "e" * 40, "f" * 40


async def subscribe(program, *events):
    return await program.link(*(f"SUBSCRIBE {event}" for event in events))


async def named(program):
    return " ".join(await program("SENTINEL GET-MASTER-ADDR-BY-NAME main"))


async def field(program, name):
    return as_pairs(await program("SENTINEL MASTER main")).get(name)


async def vote(program, master, epoch, candidate):
    """Ask for a vote, and return the candidate and the epoch of the Sentinel's newest vote."""
    return (await program(f"SENTINEL IS-MASTER-DOWN-BY-ADDR {master} {epoch} {candidate}"))[1:]


@pytest.mark.slow
async def test_the_periods_are_the_real_defaults(tmp_path):
    stage = RealStage(tmp_path)
    async with stage.stack:
        (only,) = await stage.sentinels([await stage.node()], 1)
        real_ms = as_pairs(await only("SENTINEL DEBUG"))
    assert {name: int(real_ms[name]) / 1_000 for name in PERIODS_S} == PERIODS_S


@on_both
async def test_an_election_promotes_the_furthest_replica_and_demotes_the_returned_master(stage):
    nodes = old, *replicas = await stage.store()
    # The lower run id would win a tie.
    behind, ahead = (n for _, n in sorted([(await n.info("run_id"), n) for n in replicas]))
    await behind("CONFIG SET masteruser term masterauth secret; CLIENT KILL TYPE master")
    await old("SET a 1; WAIT 1 0")
    first, *others = await stage.sentinels(nodes, down_after_s=2)
    events = await subscribe(first, "+new-epoch", "+odown", *STEPS, "+switch-master")
    # After a vote, the other Sentinels do not compete.
    for other in others:
        await vote(other, old, 1, OTHER)
    assert await events.read() == ["message", "+new-epoch", "1"]
    clients = [await node.link(each) for node in replicas for each in ("PING", "SUBSCRIBE a")]
    began_s = now_s()
    await old.pause()
    assert (await events.read())[1] == "+odown"
    assert now_s() > began_s + 1.9
    assert [(await events.read())[1] for _ in range(5)] == ["+new-epoch", *STEPS]
    assert [await client.read() for client in clients] == [CLOSED] * 4
    for other in others:
        await until(lambda other=other: field(other, "ip"), ahead.ip)
        assert await field(other, "config-epoch") == "2"
    assert (await named(first), await field(first, "ip")) == (str(ahead), old.ip)
    assert await field(first, "failover-state") == "reconf_slaves"
    began_s = now_s()
    old.resume()
    await until(lambda: behind("CONFIG SET masteruser '' masterauth ''"), "OK")
    assert await events.read() == ["message", "+switch-master", f"main {old} {ahead}"]
    await old.until("master_host", ahead.ip)
    assert now_s() > began_s + 4 * watch.HELLO_S


@on_both
async def test_a_forced_failover_needs_no_votes_and_follows_the_priorities(stage):
    nodes = old, preferred, further = await stage.store()
    await preferred(f"CONFIG SET replica-priority 1; REPLICAOF {preferred.ip} 0")
    await old("SET a 1; WAIT 1 0")
    first, *others = await stage.sentinels(nodes)
    for other in others:
        await other.kill()
    assert await first("SENTINEL FAILOVER main; SENTINEL FAILOVER main") == ["OK", "INPROG"]
    await until(lambda: named(first), str(preferred))
    await further.until("master_host", preferred.ip)
    assert await old("SET b 1") == "OK"
    (only,) = await stage.sentinels(await stage.store(2, replica_priority=0), 1)
    assert await only("SENTINEL FAILOVER main") == "NOGOODSLAVE"


@on_both
async def test_a_replica_that_has_become_a_master_keeps_its_last_priority(stage):
    nodes = _, replica = await stage.store(2, replica_priority=0)
    # A Sentinel reads the INFO of a replica without a link each second.
    await replica(f"REPLICAOF {replica.ip} 0")
    await asyncio.sleep(1.1)
    (only,) = await stage.sentinels(nodes, 1)
    await replica("CONFIG SET replica-priority 1; REPLICAOF NO ONE")
    await asyncio.sleep(2.5)
    replicas, reply = await only("SENTINEL REPLICAS main; SENTINEL FAILOVER main")
    assert (as_pairs(replicas[0])["slave-priority"], reply) == ("0", "NOGOODSLAVE")
    (fresh,) = await stage.sentinels(nodes, 1)
    assert as_pairs((await fresh("SENTINEL REPLICAS main"))[0])["slave-priority"] == "100"


@on_both
async def test_a_sentinel_reports_the_age_of_a_replicas_last_info(stage):
    nodes = _, replica = await stage.store(2)
    (only,) = await stage.sentinels(nodes, 1)

    async def age_ms():
        return int(as_pairs((await only("SENTINEL REPLICAS main"))[0])["info-refresh"])

    await asyncio.sleep(0.5)
    await replica.pause()
    before_ms = await age_ms()
    await asyncio.sleep(2)
    assert 0 < before_ms <= 11_000
    assert await age_ms() - before_ms >= 1_990


@on_both
async def test_a_loading_replica_is_chosen_without_an_offset_and_rejects_its_promotion(stage):
    nodes = master, replica = await stage.node(), await stage.node(copy_s=12)
    await master(";".join(f"SETRANGE {key} 20000 x" for key in range(KEYS_COUNT)))
    await replica(f"SET own 1; SET own 2; REPLICAOF {master}")
    await replica.until("loading", 1)
    assert int(await replica.info("slave_repl_offset")) <= 1
    client = await replica.link("ROLE")
    (only,) = await stage.sentinels(nodes, 1)
    assert await only("SENTINEL FAILOVER main") == "OK"
    await until(lambda: field(only, "failover-state"), "wait_promotion")
    await replica.until("loading", 0)
    assert (await client("ROLE"))[0] == "slave"


@on_both
async def test_a_coordinated_failover_needs_votes_and_is_seen_at_the_next_info(stage):
    nodes = old, new = await stage.store(2)
    began_s = now_s()
    first, second = await stage.sentinels(nodes, 2)
    clients = [await node.link(each) for node in nodes for each in ("PING", "SUBSCRIBE a")]
    await second.pause()
    assert await first("SENTINEL FAILOVER main COORDINATED") == "OK"
    await asyncio.sleep(0.3)
    assert await field(first, "failover-state") == "wait_start"
    second.resume()
    await until(lambda: named(first), str(new))
    assert now_s() > began_s + watch.PING_S
    assert [await client.read() for client in clients] == [CLOSED] * 4
    await until(lambda: new("SET a 1; WAIT 1 100"), ["OK", 1])
    assert (await new.info("sync_full"), await old("PUBLISH a b")) == ("0", 0)
    assert await old.info("master_failover_state") == "no-failover"
    await until(lambda: field(first, "ip"), new.ip)
    await asyncio.sleep(1.2)
    has_info = await field(first, "runid") != ""
    assert not has_info or now_s() > began_s + watch.INFO_S, "it keeps the old master's schedule"


@on_both
async def test_a_coordinated_failover_with_a_rejected_login_leaves_the_master_blocked(stage):
    nodes = old, new = await stage.store(2)
    await old("CONFIG SET masteruser term masterauth secret")
    (only,) = await stage.sentinels(nodes, 1, down_after_s=2, failover_timeout_s=5)
    events, began_s = await subscribe(only, "+odown"), now_s()
    assert await only("SENTINEL FAILOVER main COORDINATED") == "OK"
    await until(lambda: field(only, "failover-state"), "wait_promotion")
    assert "promoted" in as_pairs((await only("SENTINEL REPLICAS main"))[0])["flags"]
    while (state := as_pairs(await only("SENTINEL MASTER main"))).get("failover-state"):
        assert "s_down" not in state["flags"], "it sends no announcement to the paused master"
        await asyncio.sleep(0.05)
    assert now_s() > began_s + 5
    # The pause holds back the Sentinel's announcement, and its PING behind that.
    assert (await events.read())[1] == "+odown"
    assert await old.info("master_failover_state") == "failover-in-progress"
    assert await new.info("role") == "slave"


@on_both
async def test_a_sentinel_in_tilt_votes_and_accepts_a_failover_but_does_not_act(stage):
    nodes = master, replica = await stage.store(2)
    (only,) = await stage.sentinels(nodes, 1)
    assert await only.info("sentinel_tilt") == "0"
    await only.pause()
    await asyncio.sleep(sentinel.TILT_GAP_S + 0.1)
    only.resume()
    await only.until("sentinel_tilt", 1)
    assert await only("SENTINEL FAILOVER main") == "OK"
    await asyncio.sleep(0.5)
    assert await field(only, "failover-state") == "wait_start"
    assert (await field(only, "flags")).startswith("s_down,master,failover_in_progress")
    assert await only(f"SENTINEL IS-MASTER-DOWN-BY-ADDR {master} 2 {OTHER}") == [0, OTHER, 2]
    assert await replica.info("role") == "slave"


@on_both
async def test_a_sentinel_stores_its_vote_and_a_new_epoch_unless_its_disk_is_full(stage):
    master = await stage.node()
    voter, listener = await stage.sentinels([master], 2)
    events = await subscribe(listener, "+new-epoch")
    assert [await vote(voter, master, 5, each) for each in (OTHER, THIRD)] == [[OTHER, 5]] * 2
    await events.read()
    voter.set_full(True)
    assert await vote(voter, master, 4, THIRD) == [OTHER, 5]
    await listener.kill()
    assert await vote(voter, master, 6, THIRD) == [THIRD, 6]
    await voter.kill()
    assert await vote(await listener.start(), master, 4, THIRD) == ["*", 0]
    assert await vote(await voter.start(), master, 5, THIRD) == ["*", 5]


@on_both
async def test_a_vote_delays_the_replacement_of_a_master_with_a_full_disk(stage):
    nodes = old, new = await stage.store(2)
    (only,) = await stage.sentinels(nodes, 1, down_after_s=1, failover_timeout_s=2)
    events, began_s = await subscribe(only, STEPS[0]), now_s()
    await vote(only, old, 1, OTHER)
    old.set_full(True)
    await old("SET a 1")
    await events.read()
    assert now_s() > began_s + 2 * 2
    await new.until("role", "master")
