"""Each behaviour of a store command that terms rely on."""

import asyncio
import contextlib
import signal

import pytest

from chaos.eventually import eventually
from ddq.config import Settings
from ddq.node.guard.change import CALLS, DETACH, ChangeError, TermChange, seal
from ddq.node.guard.link import LinkError, checked
from ddq.node.guard.settings import stored_promise
from ddq.node.guard.state import read_state, user_of
from ddq.node.local.config import NAME, PREVIOUS_NAME
from ddq.store.barrier import FAST
from ddq.store.queries import task_history
from ddq.store.schema.keys import TERM, TOPICS, TOPICS_CONFIRMED
from ddq.store.schema.records import unpack_topic
from ddq.store.schema.scripts import load_scripts
from ddq.store.term import TICK
from ddq.task import TaskState
from tests.node.terms.bare import PATIENCE_S, PORT, PROGRAMS, servers
from tests.store.test_statuses import CASES
from tests.support.queue import Queue, call
from tests.support.store import CLOCK_LUA, ControlledStore, RecordingConnection, StoreServer
from tests.topology.test_permissions import documented

pytestmark = pytest.mark.slow
A_TICK = ("EVAL", TICK, 1, TERM)
DUAL_CHANNEL = "dual-channel-replication-enabled"


@pytest.fixture(params=PROGRAMS, ids=PROGRAMS.get)
async def start(request):
    async with servers(request.param) as start:
        yield start


async def state(node):
    return await read_state(
        node.address, await node.link(), replication_user="default", timeout_s=PATIENCE_S
    )


async def change(nodes, wanted):
    """Start a term, and return its leader once all other nodes acknowledge a tick."""
    by_address = {node.address: node for node in nodes}
    attempt = TermChange(by_address, None, "default", wanted.address)
    leader = by_address[(await attempt.run([await state(node) for node in nodes]))[1]]

    async def is_confirmed():
        # Tick twice, because a new master's offset stays 0 until a replica has connected.
        return checked(await leader.send(*[A_TICK, ("WAIT", len(nodes) - 1, 0)] * 2))

    await eventually(is_confirmed, PATIENCE_S, ignoring=(LinkError,))
    return leader


async def new_store(start, count=3, *lines):
    nodes = [await start(*lines) for _ in range(count)]
    assert await change(nodes, nodes[0]) is nodes[0]
    return nodes


async def use_dual_channel(*nodes):
    if not await nodes[0]("CONFIG", "GET", DUAL_CHANNEL):
        pytest.skip("dual-channel replication came with Valkey 8")
    for node in nodes:
        await node("CONFIG", "SET", DUAL_CHANNEL, "yes")


async def test_a_join_leaves_out_no_node_whose_connection_a_sentinel_has_closed(start):
    nodes = await new_store(start)
    states = [await state(node) for node in nodes]
    states[2].link.close()
    join = TermChange([each.address for each in nodes], None, "default", None, can_wait=True)
    with pytest.raises(ChangeError, match="a connection has ended"):
        await join.run(states)
    assert [(await state(node)).promise for node in nodes] == [1, 1, 1]


async def test_a_replica_without_its_user_keeps_its_data_and_is_not_counted(start):
    master, replica = await start(), await start(f"masteruser {user_of(1)}", "masterauth secret")
    await replica("SET", "own", 1)
    await replica.follow(master)
    await eventually(lambda: master("ACL", "LOG"), PATIENCE_S)
    assert await master.write("other", 1, 100) == 0
    assert await replica("KEYS", "*") == [b"own"]
    assert await master.info("sync_full") == "0"


async def test_the_user_of_a_term_can_only_replicate_and_its_deletion_ends_the_links(start):
    leader, _ = await new_store(start, 2, "masterauth secret")
    rules = (await state(leader)).users[user_of(1)]
    granted = {rule for rule in rules if rule[0] in "+~%"}
    assert granted == {"+psync", "+sync", "+replconf", "+ping"}
    others = [("HGETALL", TERM), A_TICK, ("INFO",), ("SUBSCRIBE", "a"), ("REPLICAOF", "NO", "ONE")]
    with pytest.raises(LinkError, match="invalid username-password"):
        await leader("AUTH", user_of(1), "")
    _, *replies = await leader.send(("AUTH", user_of(1), "secret"), *others)
    assert all("no permissions" in str(reply) for reply in replies)
    replies = await leader.send(("ACL", "DELUSER", user_of(1)), ("SET", "a", 1), ("WAIT", 1, 100))
    assert replies == [1, b"OK", 0]
    assert await leader.info("connected_slaves") == "0"


async def test_a_replica_that_loads_the_leaders_saved_users_does_not_lead(start, tmp_path):
    (tmp_path / "users.acl").touch()
    leader, replica = await new_store(start, 2, f"aclfile {tmp_path}/users.acl")
    await leader("ACL", "SAVE")
    with contextlib.suppress(LinkError):
        await replica("ACL", "LOAD")
    assert (await state(replica)).users
    assert [(await state(node)).leads for node in (leader, replica)] == [True, False]


async def test_a_sealed_user_cannot_replicate(start):
    node = await start()
    assert not (await state(node)).is_sealed
    await node(*seal("default"))
    assert (await state(node)).is_sealed
    for reply in await node.send(("PSYNC", "?", -1), ("SYNC",)):
        assert "no permissions" in str(reply)


async def test_detaching_ends_the_link_and_allows_a_partial_resync(start):
    leader, replica = await new_store(start, 2)
    await replica(*DETACH)
    assert await leader.write("late", 1, 100) == 0
    assert not await replica("EXISTS", "late")
    await replica.follow(leader)
    await leader.write("later", 1)
    assert [await leader.info(name) for name in ("sync_full", "sync_partial_ok")] == ["1", "1"]


async def test_detaching_ends_a_handshake(start):
    replica, accepted = await start(), asyncio.Queue()
    listener = await asyncio.start_server(lambda *ends: accepted.put_nowait(ends), replica.ip, 0)
    with contextlib.closing(listener):
        await replica("REPLICAOF", *listener.sockets[0].getsockname())
        reader, writer = await accepted.get()
        with contextlib.closing(writer):
            await reader.readuntil(b"PING\r\n")
            await replica(*DETACH)
            assert await asyncio.wait_for(reader.read(), PATIENCE_S) == b""


@pytest.mark.parametrize("channels", ["single", "dual"])
async def test_detaching_ends_a_transfer_and_a_term_repeats_it(start, channels):
    master, replica = await start("rdb-key-save-delay 100000", "rdbcompression no"), await start()
    if channels == "dual":
        await use_dual_channel(master, replica)
    await master("EVAL", "for i = 1, 600 do redis.call('SETRANGE', i, 20000, 'x') end", 0)
    await replica("SET", "own", 1)
    await replica.follow(master)
    await eventually(
        lambda: any(file.stat().st_size for file in replica.folder.glob("temp-*")), PATIENCE_S
    )
    await replica(*DETACH)
    await master.until("connected_slaves", 0)
    assert await replica("KEYS", "*") == [b"own"]
    await master.send(("CONFIG", "SET", "rdb-key-save-delay", 0), ("FLUSHALL",))
    assert await change([master, replica], master) is master
    assert await replica("KEYS", "*") == [TERM.encode()]


async def test_killing_clients_ends_blocked_queued_and_postponed_commands(start):
    node = await start()
    queued, own = await node.link(), await node.link()
    await queued.send(("MULTI",), ("SET", "queued", 1))
    await node("CLIENT", "PAUSE", 600_000, "WRITE")
    pending = asyncio.gather(
        node.send(("WAIT", 1, 0), ("SET", "blocked", 1)),
        node.send(("SET", "postponed", 1)),
        return_exceptions=True,
    )
    await node.until("blocked_clients", 2)
    checked(await own.send(("CLIENT", "KILL", "TYPE", "normal"), ("CLIENT", "UNPAUSE")))
    assert [type(result) for result in await pending] == [LinkError, LinkError]
    with pytest.raises(LinkError):
        await queued.send(("EXEC",))
    assert await own.send(("DBSIZE",)) == [0]


async def test_only_one_of_two_simultaneous_locks_continues(start):
    node = await start()
    links = [(await state(node)).link for _ in range(2)]
    await node.child.send(signal.SIGSTOP)
    sends = (link.send(("CLIENT", "KILL", "TYPE", "normal"), ("INCR", "n")) for link in links)
    pending = asyncio.gather(*sends, return_exceptions=True)
    await asyncio.sleep(0.05)
    await node.child.send(signal.SIGCONT)
    await pending
    assert await node("GET", "n") == b"1"


@pytest.mark.parametrize("lines", ["", "masteruser a\ninclude {}", "include {}\nmasteruser a"])
async def test_a_rewritten_configuration_has_the_promise(start, lines, tmp_path):
    included = tmp_path / "included.conf"
    included.write_text("masteruser b\n")
    node = await start(lines.format(included))
    for term in (None, 1, 2):
        assert stored_promise(node.folder) == term
        await change([node], node)
    await node.send(("CONFIG", "SET", "masteruser", ""), ("CONFIG", "REWRITE"))
    assert stored_promise(node.folder) is None


@pytest.mark.parametrize(("port", "promise"), [(0, 7), (PORT, None)])
def test_a_promise_outlasts_a_start_that_never_opened_the_port(port, promise, tmp_path):
    (tmp_path / PREVIOUS_NAME).write_text(f"port {PORT}\nmasteruser {user_of(7)}\n")
    (tmp_path / NAME).write_text(f"port {port}\n")
    assert stored_promise(tmp_path) == promise


async def test_a_tick_needs_the_leader_but_no_memory_and_no_further_permission(start):
    leader, replica = await new_store(start, 2)
    rules = [rule for rule in documented()[0] if rule != "+waitaof"]
    await leader("ACL", "SETUSER", "ddq", "on", ">secret", *rules)
    await leader.send(("SELECT", 3), ("SET", "ddq:a", 1), ("CONFIG", "SET", "maxmemory", 1))
    term, count = (await state(leader)).position
    replies = await leader.send(
        ("AUTH", "ddq", "secret"), ("SELECT", 3), A_TICK, ("WAIT", 1, 0), ("TYPE", "ddq:a")
    )
    assert checked(replies)[-2:] == [1, b"string"]
    as_replica, _, promoted = await replica.send(A_TICK, ("REPLICAOF", "NO", "ONE"), A_TICK)
    assert isinstance(as_replica, Exception)
    assert "not the leader" in str(promoted)
    assert (await state(replica)).position == (term, count + 1)


@pytest.mark.parametrize(
    "command",
    [("CONFIG", "SET", "maxmemory", 1), ("CLIENT", "PAUSE", 600_000, "WRITE")],
    ids=["full", "paused"],
)
async def test_a_term_starts_on_nodes_that_accept_no_write(start, command):
    nodes = await new_store(start, 3, "min-replicas-to-write 1")
    for wanted in nodes[:2]:
        for node in nodes:
            await node(*command)
        assert await change(nodes, wanted) is wanted
        assert (await state(wanted)).config["min-replicas-to-write"] == "1"
    assert [await node.info("sync_full") for node in nodes] == ["2", "0", "0"]


async def test_a_term_starts_during_either_phase_of_a_failover(start):
    nodes = old, new, lagging = await new_store(start, 3, "min-replicas-to-write 1")
    await old("FAILOVER", "TO", new.ip, PORT)
    await old.until("master_failover_state", "failover-in-progress")
    assert await change(nodes, new) is new
    await lagging("CLIENT", "PAUSE", 600_000, "WRITE")
    checked(await new.send(A_TICK, ("FAILOVER", "TO", lagging.ip, PORT)))
    assert await new.info("master_failover_state") == "waiting-for-sync"
    assert await change(nodes, new) is new
    assert not any([(await state(node)).is_failing_over for node in nodes])


@contextlib.asynccontextmanager
async def new_queue(node, database, shards=1):
    await node("CONFIG", "SET", "appendonly", "yes", "appendfsync", "always")
    server = StoreServer(node.folder / "s", database)
    with server.sync:
        server.sync.flushdb()
        queue = Queue(ControlledStore(server, Settings()))
        try:
            await queue.create(shards)
            yield queue
        finally:
            await queue.controlled_store.close()


async def test_the_calls_grow_with_every_script(start, monkeypatch):
    node, send, grown, stuck = await start(), RecordingConnection.send, set(), set()
    link, lock, scripts = await node.link(), asyncio.Lock(), load_scripts({"clock": CLOCK_LUA})

    async def measured(self, commands, timeout_s):
        async with lock:
            before = checked(await link.send(("EVAL", CALLS, 0)))
            replies = await send(self, commands, timeout_s)
            after = checked(await link.send(("EVAL", CALLS, 0)))
        assert after >= before
        for command, reply in zip(commands, replies, strict=True):
            if isinstance(reply, list) and reply[:1] == [b"OK"]:
                (grown if after > before else stuck).add(self._recording._names[command[1]])
        return replies

    monkeypatch.setattr(RecordingConnection, "send", measured)
    cases = {script: case for (script, _), case in reversed(CASES.items()) if script != "restore"}
    for case in cases.values():
        async with new_queue(node, 0) as queue:
            await case(queue)
    async with new_queue(node, 15, shards=3) as queue:
        for shard in range(3):
            await queue.survey(shard)
        for step in (queue.promote, queue.reap, queue.expire, queue.collect):
            await step()
        await queue.migrate(10)
        await queue.list_ids(TaskState.READY)
        await queue.cancel_key("key")
        await queue.pause()
        topic, topics = await queue.topic(), queue.store.topics
        await task_history(queue.store.scripts, topic, "a", limit=1, before="", call=call())
        document = (await topics.record(queue.name, call()))[24:]
        await queue.delete_topic()
        reserved = unpack_topic(queue.name, await topics.reserve(topic, document, call()))
        keys = [*queue.shard.keys, *(f"{key}:staged" for key in queue.shard.keys)]
        arguments = [reserved.uid, reserved.revision, 0, *["EXISTS", 0] * len(queue.shard.keys)]
        await queue.store.scripts.route(scripts["restore"], keys, arguments, call(), FAST)
    assert (stuck, scripts.keys() - grown) == (set(), set())


async def test_the_calls_can_be_read_whichever_key_is_damaged(start):
    node = await start()
    async with new_queue(node, 1) as queue:
        await queue.add("a")
    async with new_queue(node, 0) as queue:
        control = queue.key("control")
    for damage in [
        *(("HSET", control, "sequence", text) for text in ("many", "nan", "inf", "-9", "1e30")),
        ("SET", control, "text"),
        ("HSET", TOPICS, "#", "nan", "short", "x"),
        ("HSET", TOPICS_CONFIRMED, "p:a", "text", "p:b", f"{'9' * 30} {'9' * 30}"),
        ("SET", TOPICS_CONFIRMED, "text"),
        ("SET", TOPICS, "text"),
    ]:
        await node(*damage)
        before = await node("EVAL", CALLS, 0)
        await node.send(("SELECT", 1), ("HINCRBY", control, "sequence", 1))
        assert await node("EVAL", CALLS, 0) > before, damage
        assert min(before) > 0, damage


@pytest.mark.parametrize("has_new_term", [False, True])
async def test_flushing_database_0_loses_no_write_of_another_database(start, has_new_term):
    nodes = leader, complete, stale = await new_store(start)
    await leader.send(("SELECT", 3), ("HSET", "ddq:topics", "#", 0), A_TICK, ("WAIT", 2, 0))
    if has_new_term:
        await change(nodes, leader)
    await stale("REPLICAOF", "NO", "ONE")
    await leader.send(("SELECT", 3), ("SET", "ddq:a", 1), A_TICK, ("WAIT", 1, 0))
    await leader.send(("FLUSHDB",), ("WAIT", 1, 0))
    assert await change([complete, stale], stale) is complete
    assert await stale.send(("SELECT", 3), ("GET", "ddq:a")) == [b"OK", b"1"]


async def test_an_election_keeps_the_writes_that_have_no_tick(start):
    nodes = leader, complete, stale = await new_store(start)
    await stale("REPLICAOF", "NO", "ONE")
    await leader.send(("HSET", "ddq:topics", "#", 1), ("WAIT", 1, 0))
    forced = TermChange(
        [node.address for node in nodes], None, "default", stale.address, forced=True
    )
    assert (await forced.run([await state(complete), await state(stale)]))[1] == complete.address
