"""The behaviours of a data node on which a verdict of the simulation rests."""

import asyncio
import hashlib
import re

from chaos.clusters.resp import as_info, as_pairs
from chaos.eventually import eventually
from chaos.simulation.store.valkey import CONFIG
from tests.chaos.simulation.conformance.stage import (
    CLOSED,
    KEYS_COUNT,
    PATIENCE_S,
    now_s,
    on_both,
    until,
)

PLAIN = """EVAL 'return redis.call("INCR", "n")' 0"""
WRITE = """EVAL '#!lua\nreturn redis.call("INCR", "n")' 0"""
READ = "EVAL '#!lua flags=no-writes\nreturn 7' 0"


async def resyncs(master):
    """Return how many full copies and partial resyncs a master has begun."""
    return [int(await master.info(name)) for name in ("sync_full", "sync_partial_ok")]


async def until_acknowledged(master, count):
    await until(lambda: master(f"SET any 1; WAIT {count} 100"), ["OK", count])


@on_both
async def test_the_settings_are_those_of_the_default_template(stage):
    node = await stage.node()
    assert as_pairs(await node(f"CONFIG GET {' '.join(CONFIG)}")) == CONFIG


@on_both
async def test_wait_counts_the_replicas_with_the_connections_last_write(stage):
    master, prompt, late = await stage.store()
    earlier, endless = await master.link("SET a 1; WAIT 2 0"), await master.link()
    await late.pause()
    endless.send("SET b 1; WAIT 2 0")
    assert await endless.read() == "OK"
    link, began_s = await master.link("SET c 1; WAIT 1 0"), now_s()
    assert await link("WAIT 2 300") == 1
    assert now_s() > began_s + 0.29
    assert await earlier("WAIT 2 0") == 2
    assert await prompt("WAIT 0 0") == "ERR"
    await master(f"REPLICAOF {master.ip} 0")
    assert [await endless.read(), await endless.read()] == ["UNBLOCKED", CLOSED]
    assert await earlier("SET d 1") == "READONLY"


@on_both
async def test_a_replica_rejects_writes_and_has_its_own_scripts(stage):
    master, replica = await stage.store(2)
    by_digest = f"EVALSHA {hashlib.sha1(b'return 7', usedforsecurity=False).hexdigest()} 0"
    assert await master(f"{by_digest}; EVAL 'return 7' 0; {by_digest}") == ["NOSCRIPT", 7, 7]
    await until_acknowledged(master, 1)
    replies = await replica(f"{WRITE}; {PLAIN}; {READ}; {by_digest}; PING")
    assert replies == ["READONLY", "READONLY", 7, "NOSCRIPT", "PONG"]
    own, its = as_info(await replica("INFO")), as_info(await master("INFO"))
    assert (own["role"], own["master_link_status"], own["slave_priority"]) == ("slave", "up", "100")
    assert f"{own['master_host']} {own['master_port']}" == str(master)
    assert (its["role"], its["connected_slaves"], its["loading"]) == ("master", "1", "0")
    line = rf"ip={replica.ip},port={replica.port},state=online,offset=[1-9]\d*,lag=\d\b"
    assert re.match(line, its["slave0"])


@on_both
async def test_a_master_counts_its_lagging_replicas_once_a_second(stage):
    master, replica = await stage.store(2)
    link = await master.link("CONFIG SET min-replicas-to-write 1 min-replicas-max-lag 1")

    async def state():
        info, reply = await link(f"INFO; {WRITE}")
        return int(re.search(r"lag=(\d+)", info)[1]) > 1, reply == "NOREPLICAS"

    async def is_rejected_after_the_report():
        await replica.pause()
        await until(state, (True, True))
        assert await link(f"{PLAIN}; {READ}; PING") == ["NOREPLICAS", 7, "PONG"]
        replica.resume()
        while (found := await state())[0]:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.01)
        return found[1]

    await eventually(is_rejected_after_the_report, PATIENCE_S)
    await until(state, (False, False))


@on_both
async def test_a_master_with_a_full_disk_rejects_writes_and_new_replicas(stage):
    master, replica = await stage.store(2, appendfsync="everysec")
    master.set_full(True)
    assert await master(f"{WRITE}; WAIT 1 0") == [1, 1]
    replies = await master(f"{WRITE}; {PLAIN}; PING; {READ}; PUBLISH a b; CONFIG REWRITE")
    assert replies == ["MISCONF", "MISCONF", "MISCONF", 7, 0, "ERR"]
    assert await master.info("aof_last_write_status") == "err"
    await replica("CLIENT KILL TYPE master")
    await asyncio.sleep(0.3)
    assert await resyncs(master) == [1, 0]
    master.set_full(False)
    await until_acknowledged(master, 1)


@on_both
async def test_a_syncing_node_with_a_full_disk_exits_before_it_acknowledges(stage):
    master, replica = await stage.store(2)
    replica.set_full(True)
    assert await master(f"{WRITE}; WAIT 1 300") == [1, 0]
    master.set_full(True)
    assert await master(WRITE) == CLOSED
    await eventually(lambda: not (replica.is_alive() or master.is_alive()), PATIENCE_S)


@on_both
async def test_any_other_replica_with_a_full_disk_exits_at_its_second_write(stage):
    master, replica = await stage.store(2, appendfsync="everysec")
    replica.set_full(True)
    assert await master(f"{WRITE}; WAIT 1 0") == [1, 1]
    assert await replica("PING") == "MISCONF"
    await master(WRITE)
    await eventually(lambda: not replica.is_alive(), PATIENCE_S)


@on_both
async def test_a_replica_without_its_user_keeps_its_data_and_retries_once_a_second(stage):
    master, replica = await stage.node(), await stage.node(masteruser="term", masterauth="secret")
    link, began_s = await master.link(), now_s()
    before = as_info(await link("INFO"))["total_connections_received"]
    await replica(f"SET own 1; REPLICAOF {master}")
    await asyncio.sleep(1.2)
    tries = int(as_info(await link("INFO"))["total_connections_received"]) - int(before)
    assert tries <= 3 + now_s() - began_s
    assert await replica("GET own") == "1"
    assert await replica.info("master_link_down_since_seconds") == "-1"
    password = hashlib.sha256(b"secret").hexdigest()
    await link(f"ACL SETUSER term on #{password} +psync +sync +replconf +ping")
    await until_acknowledged(master, 1)
    assert await replica("GET own") is None
    assert await link("ACL DELUSER term; SET a 1; WAIT 1 100") == [1, "OK", 0]
    await replica.until("master_link_status", "down")


@on_both
async def test_only_a_node_that_is_ahead_restarted_or_promoted_needs_a_full_copy(stage):
    old, new, other = await stage.store()
    await other(f"REPLICAOF {other.ip} 0")
    await until_acknowledged(old, 1)
    await other(f"REPLICAOF {old}")
    await until_acknowledged(old, 2)
    assert await resyncs(old) == [2, 1], "detached and back"
    await other(f"REPLICAOF {other.ip} 0")
    await until_acknowledged(old, 1)
    await new("REPLICAOF NO ONE")
    await old("SET ahead 1")
    await other(f"REPLICAOF {new}")
    await until_acknowledged(new, 1)
    assert await resyncs(new) == [0, 1], "behind the promoted node"
    await old(f"REPLICAOF {new}")
    await until_acknowledged(new, 2)
    assert (await resyncs(new), await old("GET ahead")) == ([1, 1], None), "ahead"
    await other.kill()
    await other.start()
    assert await other(f"GET first; REPLICAOF {new}") == ["1", "OK"]
    await until_acknowledged(new, 2)
    assert await resyncs(new) == [2, 1], "restarted"
    await other(f"REPLICAOF NO ONE; REPLICAOF {new}")
    await until_acknowledged(new, 2)
    assert await resyncs(new) == [3, 1], "promoted, even without a write"


@on_both
async def test_a_master_sends_one_copy_at_a_time_and_the_replica_loads_it_afterwards(stage):
    master, first, second = [await stage.node(copy_s=copy_s) for copy_s in (3, 3, 0)]
    await master(";".join(f"SETRANGE {key} 20000 x" for key in range(KEYS_COUNT)))
    began_s = now_s()
    await first(f"REPLICAOF {master}")
    await master.until("sync_full", 1)
    assert await master.info("rdb_current_bgsave_time_sec") != "-1"
    await first.until("master_sync_in_progress", 1)
    assert int(await first.info("master_sync_last_io_seconds_ago")) >= 0
    await second(f"REPLICAOF {master}")
    await master.until("connected_slaves", 2)
    info, count = await master("INFO; WAIT 0 0")
    assert count == info.count("state=online") == 2 - info.count("state=wait_bgsave")
    await until(lambda: first(f"PING; {READ}; GET own"), ["LOADING"] * 3)
    await second.until("master_link_status", "up")
    assert now_s() > began_s + 2.8, "each transfer takes at least half of the copy's time"
    await until_acknowledged(master, 2)


@on_both
async def test_each_side_keeps_a_silent_link_until_the_timeout(stage):
    pairs = [await stage.store(2, repl_timeout=3, repl_ping_replica_period=1) for _ in range(2)]
    (silent_master, replica), (master, silent_replica) = pairs
    offset = await master.info("master_repl_offset")
    began_s = now_s()
    await asyncio.gather(until_acknowledged(silent_master, 1), until_acknowledged(master, 1))
    await asyncio.gather(silent_master.pause(), silent_replica.pause())

    async def lasts_s(node, name, value):
        await node.until(name, value)
        return now_s() - began_s

    async def sees_the_silence():
        return int(await replica.info("master_last_io_seconds_ago")) >= 2

    *times_s, _ = await asyncio.gather(
        lasts_s(replica, "master_link_status", "down"),
        lasts_s(master, "connected_slaves", 0),
        until(sees_the_silence, True),
    )
    assert min(times_s) > 2.9
    assert await replica.info("master_last_io_seconds_ago") == "-1"
    assert await master.info("master_repl_offset") > offset


@on_both
async def test_a_message_is_replicated_and_each_type_of_client_can_be_killed(stage):
    master, replica = await stage.store(2)
    own, idle = await master.link("PING"), await master.link("PING")
    near, far = await master.link("SUBSCRIBE a"), await replica.link("SUBSCRIBE a")
    before, count, after = await own("ROLE; PUBLISH a b; ROLE")
    assert (count, after[1] > before[1]) == (1, True)
    assert [await near.read(), await far.read()] == [["message", "a", "b"]] * 2
    await own("CLIENT KILL TYPE normal")
    assert [await idle.read(), await near("PING")] == [CLOSED, ["pong", ""]]
    assert [await own("CLIENT KILL TYPE pubsub"), await near.read()] == [1, CLOSED]
    assert await own("CLIENT KILL TYPE replica") == 1
    await until_acknowledged(master, 1)
    count, role = await replica("CLIENT KILL TYPE master; ROLE")
    assert (count, role[3]) == (1, "connecting"), "a link that was up is reopened at once"
    await until_acknowledged(master, 1)
    assert await resyncs(master) == [1, 2]


@on_both
async def test_a_pause_holds_back_all_that_may_write(stage):
    node = await stage.node()
    for command in (WRITE, "EVAL 'return 1' 0", "SET a 1", "PUBLISH a b", f"MULTI; {PLAIN}; EXEC"):
        began_s = now_s()
        await node(f"CLIENT PAUSE 100 WRITE; {command}")
        assert now_s() > began_s + 0.09, command
    held = await node.link("CLIENT PAUSE 600000 WRITE")
    held.send(WRITE)
    assert await node(f"{READ}; GET n; PING") == [7, "2", "PONG"]
    await node(f"REPLICAOF {node.ip} 0; CLIENT UNPAUSE")
    assert await held.read() == "READONLY"


@on_both
async def test_a_failover_to_a_node_that_rejects_the_login_lasts_until_it_is_aborted(stage):
    master, target = await stage.store(2)
    await master("CONFIG SET masteruser term masterauth secret")

    async def needs_a_periodic_report():
        await master(f"SET a 1; WAIT 1 0; FAILOVER TO {target} TIMEOUT 60000")
        await asyncio.sleep(0.1)
        return "waiting-for-sync" in (await master("INFO; FAILOVER ABORT"))[0]

    await eventually(needs_a_periodic_report, PATIENCE_S)
    await target.pause()
    await master("SET a 1")
    *_, info, reply = await master(f"FAILOVER TO {target} TIMEOUT 100; INFO; {WRITE}")
    assert (as_info(info)["master_failover_state"], reply) == ("waiting-for-sync", 1)
    target.resume()
    await master(f"FAILOVER TO {target} TIMEOUT 60000")
    await master.until("master_failover_state", "failover-in-progress")
    held = await master.link()
    held.send("PUBLISH a b; ROLE")
    await asyncio.sleep(0.3)
    assert [await node.info("role") for node in (master, target)] == ["slave", "slave"]
    assert await master(f"{WRITE}; REPLICAOF NO ONE; FAILOVER ABORT") == ["READONLY", "ERR", "OK"]
    assert [await held.read(), (await held.read())[0]] == [0, "master"]
    await until_acknowledged(master, 1)
    assert await master.info("sync_full") == "1"
