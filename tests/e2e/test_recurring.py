"""A 1 s schedule on three workers and Sentinel, through a master kill and a worker kill."""

import contextlib
import json
from collections import defaultdict
from datetime import datetime

import pytest

from chaos.clusters.process import SentinelCluster
from chaos.clusters.process.launch import launch
from chaos.eventually import eventually
from chaos.systems.ddq.options import SystemOptions
from chaos.systems.ddq.processes import ProcessSystem
from ddq.app.recurring import AHEAD
from tests.e2e.conftest import DDQ

TICKS = """
import json, os, time
from datetime import timedelta
from ddq.app import App, current_job

app = App("ticks")

@app.recurring(every=timedelta(seconds=1))
def tick():
    job = current_job()
    task, occurrence = job.lease.task, json.loads(job.payload)["occurrence"]
    identity = f"{task.id} {task.incarnation} {task.create_time}"
    with open("runs", "a") as file:
        file.write(json.dumps([occurrence, identity, job.attempt]) + "\\n")
    try:
        os.rename("hang", f"hangs-{os.getpid()}")
    except FileNotFoundError:
        return
    time.sleep(600)
"""


@pytest.mark.timeout(600)
async def test_no_occurrence_is_doubled_or_missing(tmp_path):
    (tmp_path / "ticks.py").write_text(TICKS)
    (tmp_path / "runs").touch()

    def runs():
        found = defaultdict(list)
        for line in (tmp_path / "runs").read_text().split("\n")[:-1]:
            occurrence, task, attempt = json.loads(line)
            found[int(datetime.fromisoformat(occurrence).timestamp())].append((task, attempt))
        return found

    async with contextlib.AsyncExitStack() as stack:
        cluster = SentinelCluster(folder=tmp_path / "nodes", as_shipped=True, terms=True)
        stack.push_async_callback(cluster.stop)
        await cluster.start()
        system = ProcessSystem(cluster, tmp_path / "ddq", SystemOptions(apis=1, schedulers=1))
        stack.push_async_callback(system.stop)
        await system.start()
        command = [*DDQ, "work", "ticks:app", "--address", system.addresses[0]]
        workers = {}
        for number in range(3):
            worker = await launch(command, log=tmp_path / f"worker{number}.log", cwd=tmp_path)
            stack.push_async_callback(worker.kill)
            workers[f"hangs-{worker.pid}"] = worker
        await eventually(lambda: len(runs()) >= 3, 120, "nothing ran")

        master = await cluster.master()
        await cluster.kill(master)
        await cluster.wait_for_master(other_than=master, timeout_s=120)
        await cluster.restart(master)
        (tmp_path / "hang").touch()
        (hung,) = await eventually(lambda: list(tmp_path.glob("hangs-*")), 120, "nothing ran")
        await workers.pop(hung.name).kill()

        # Past all that was enqueued before the faults.
        last = int(hung.stat().st_ctime + AHEAD.total_seconds()) + 5
        expected = set(range(min(runs()), last))
        await eventually(lambda: expected <= set(runs()), 180, "some are missing", poll_s=1)
        assert all(worker.alive for worker in workers.values())

    # The killed worker's occurrence is delivered again, as a later attempt of the same task.
    assert any(len(deliveries) > 1 for deliveries in runs().values())
    for deliveries in runs().values():
        assert len({task for task, _ in deliveries}) == 1, deliveries
        assert len(set(deliveries)) == len(deliveries), deliveries
