"""What a killed node has when it starts again. Only a fault makes a simulated node lose data."""

import asyncio

from tests.chaos.simulation.conformance.stage import (
    KEYS_COUNT,
    SimulatedStage,
    now_s,
    on_both,
    until,
)


@on_both
async def test_a_kill_loses_the_acknowledged_writes_that_wait_for_a_slow_sync(stage):
    stage.allow_stalls()
    master, replica = await stage.store(2)
    if not isinstance(stage, SimulatedStage):
        replica.stall_for(60)
    await master("SET kept 1")
    await asyncio.sleep(1.5)
    assert await master("SET lost 1; WAIT 1 0") == ["OK", 1]
    await replica.kill()
    if isinstance(stage, SimulatedStage):
        replica.folder.lose_last(1.0)
    assert await (await replica.start())("GET first; GET lost") == ["1", None]


@on_both
async def test_a_kill_during_the_rewrite_after_a_copy_restores_the_data_before_the_copy(stage):
    # With the preamble, Valkey 9.1 makes the copy's file its new base, and rewrites nothing.
    master, replica = await stage.node(), await stage.node(copy_s=4, aof_use_rdb_preamble="no")
    await master(";".join(f"SET {key} 1" for key in range(KEYS_COUNT)))
    await replica(f"SET own 1; REPLICAOF {master}")
    await until(lambda: master("SET late 1; WAIT 1 100"), ["OK", 1])
    await replica.kill()
    if isinstance(stage, SimulatedStage):
        assert replica.folder.lose_copy(now_s())
    assert await (await replica.start())("GET own; GET 0; GET late") == ["1", None, None]


@on_both
async def test_a_restarted_node_has_its_saved_users_and_no_offset(stage):
    node = await stage.node(aclfile="users.acl")
    await node("SET a 1; ACL SETUSER saved on; ACL SAVE; ACL SETUSER later on; CONFIG REWRITE")
    await node.kill()
    await node.start()
    assert await node(f"ACL USERS; REPLICAOF {node.ip} 0") == [["default", "saved"], "OK"]
    assert await node.info("slave_repl_offset") == "0"
