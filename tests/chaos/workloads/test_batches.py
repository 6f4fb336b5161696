"""Every batch RPC gets tasks in different states, and the checkers judge each item."""

from collections import defaultdict
from functools import partial

from chaos.history.reader import read_history
from chaos.history.run_folder import Run
from chaos.workloads import batches
from ddq.client import Client
from ddq.store.schema.scripts import load_scripts
from ddq.v1.delay_queue_service_pb2 import DESCRIPTOR
from tests.bugs.registry import BUGS, texts_of
from tests.chaos.workloads.crews import anomalies_of
from tests.support.server import serving


async def play(server, folder, monkeypatch):
    monkeypatch.setattr(batches, "LEASED_WITHIN_S", 60.0)
    monkeypatch.setattr(batches, "LONG_TIMEOUT_S", 60.0)
    # A busy machine must not let every lease expire before its first extension.
    monkeypatch.setattr("chaos.workloads.ticks.LEASE_MS", 1_000)
    rounds = [partial(batches.play_round, batches=kinds) for kinds in batches.ROUNDS * 2]
    async with Client(server.address) as client:
        return await anomalies_of(rounds, server, client, folder)


async def test_every_batch_rpc_gets_items_with_different_results(server, tmp_path, monkeypatch):
    assert await play(server, tmp_path, monkeypatch) == []
    outcomes = defaultdict(set)
    for op in read_history(Run(tmp_path).history).ops:
        assert op.error != "INVALID_ARGUMENT"
        outcomes[op.op, op.index].add(op.outcome)
    mixed = {f"Batch{op.title()}" for (op, _), seen in outcomes.items() if seen >= {"ok", "fail"}}
    methods = DESCRIPTOR.services_by_name["DelayQueueService"].methods_by_name
    assert mixed == {name for name in methods if name.startswith("Batch")} - {"BatchGetTask"}


async def test_a_value_that_leaks_to_the_next_item_is_found(store_server, tmp_path, monkeypatch):
    bug = next(bug for bug in BUGS if bug.name == "a valid token vouches for later acks")
    scripts = load_scripts(texts_of(bug))
    monkeypatch.setattr("ddq.store.runtime.open.default_scripts", lambda: scripts)
    async with serving(store_server) as server:
        summaries = await play(server, tmp_path, monkeypatch)
    assert any(each.startswith("G8") for each in summaries), summaries
