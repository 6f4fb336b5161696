"""What a killed node has when it starts again."""

from tests.chaos.simulation.conformance.stage import KEYS_COUNT, on_both, until


@on_both
async def test_a_kill_loses_no_acknowledged_write(stage):
    master, replica = await stage.store(2)
    assert await master("SET a 1; WAIT 1 0; WAITAOF 1 1 0") == ["OK", 1, [1, 1]]
    assert await replica("WAITAOF 0 0 1") == "ERR"
    await replica.kill()
    assert await (await replica.start())("GET a") == "1"


async def freshly_copied(stage, **settings):
    """Return a master, and a replica that has just acknowledged a write after its full copy."""
    master, replica = await stage.node(copy_s=0.5), await stage.node(copy_s=6, **settings)
    await master(";".join(f"SET {key} 1" for key in range(KEYS_COUNT)))
    await replica(f"SET own 1; REPLICAOF {master}")
    await until(lambda: master("SET late 1; WAIT 1 100"), ["OK", 1])
    return master, replica


@on_both
async def test_during_the_rewrite_after_a_copy_only_waitaof_shows_what_the_disk_lacks(stage):
    master, replica = await freshly_copied(stage, aof_use_rdb_preamble="no")
    assert await master("SET late 2; WAIT 1 0; WAITAOF 1 1 200") == ["OK", 1, [1, 0]]
    await replica.kill()
    assert await (await replica.start())("GET own; GET 0; GET late") == ["1", None, None]


@on_both
async def test_a_node_that_is_promoted_during_that_rewrite_waits_for_its_own_disk(stage):
    _, replica = await freshly_copied(stage, aof_use_rdb_preamble="no")
    assert (await replica("REPLICAOF NO ONE; SET a 1; WAITAOF 1 0 200"))[2] == [0, 0]
    assert (await replica("SET a 2; WAITAOF 1 0 0"))[1] == [1, 0]
    await replica.kill()
    assert await (await replica.start())("GET own; GET a") == [None, "2"]


@on_both
async def test_with_the_preamble_a_copy_is_on_disk_at_once(stage):
    master, replica = await freshly_copied(stage)
    assert await replica.info("aof_rewrite_in_progress") == "0"
    assert await master("SET late 2; WAIT 1 0; WAITAOF 1 1 0") == ["OK", 1, [1, 1]]
    await replica.kill()
    assert await (await replica.start())("GET own; GET late") == [None, "2"]


@on_both
async def test_a_restarted_node_has_its_saved_users_and_no_offset(stage):
    node = await stage.node(aclfile="users.acl")
    await node("SET a 1; ACL SETUSER saved on; ACL SAVE; ACL SETUSER later on; CONFIG REWRITE")
    await node.kill()
    await node.start()
    assert await node(f"ACL USERS; REPLICAOF {node.ip} 0") == [["default", "saved"], "OK"]
    assert await node.info("slave_repl_offset") == "0"
