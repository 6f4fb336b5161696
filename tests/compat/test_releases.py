"""Programs and stored data of every released commit work with this checkout."""

import asyncio
import shutil
import sys
from datetime import timedelta
from fnmatch import fnmatch
from pathlib import Path
from types import SimpleNamespace

import pytest
import redis
from typer.main import get_command

from chaos.cli.app import _current_names
from chaos.cli.app import app as chaos_app
from chaos.eventually import eventually
from ddq.cli import main
from ddq.client import Client, OnConflict, TaskState
from ddq.errors import InvalidArgument, OutcomeUnknown, UpgradeRequired
from ddq.store.schema.records import FORMAT
from tests.compat.differences import lost
from tests.compat.previous import by_age
from tests.compat.probes import cli_surface
from tests.compat.promises import RELEASES, api_changes, lost_import_paths
from tests.compat.version import CLI, Version, metrics, unpack
from tests.support.server import serving
from tools.repo import ROOT

NEW = Version("new", ROOT, Path(sys.executable))
WITH_SERVERS = pytest.mark.parametrize("old", [by_age(each) for each in RELEASES], indirect=True)


@pytest.fixture(scope="module", params=RELEASES)
def old(request, tmp_path_factory):
    return unpack(request.param, tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def offered(old):
    return old.probe("surface")


@pytest.fixture(scope="module")
def current():
    return NEW.probe("surface")


@pytest.fixture(scope="module")
def stored(old):
    """Return a store that the old version filled, its content, and its open leases."""
    with old.serving(old.root / "data") as (address, _):
        leases = old.probe("write", address)
        content = old.probe("dump", address)
    assert len({value["state"] for key, value in content.items() if key.startswith("task")}) == 7
    return old.root / "data", content, leases


@pytest.fixture
def data(stored, tmp_path_factory):
    copy = tmp_path_factory.mktemp("store") / "data"
    return shutil.copytree(stored[0], copy, ignore=shutil.ignore_patterns("*.sock"))


@pytest.fixture(scope="module")
def current_api():
    return NEW.probe_names("public_api")


def test_the_public_python_api_is_kept(old, current_api):
    changes = api_changes(old.probe_names("public_api"), current_api)
    assert not changes, "\n".join([f"restore the API of {old.name}:", *changes])


@pytest.mark.parametrize("kind", ["exit status", "proto"])
def test_names_and_signatures_are_kept(offered, current, kind):
    assert list(lost(offered[kind], current[kind], kind)) == []


def assert_commands_are_kept(offered, current):
    wanted = {
        name: {key: value for key, value in flag.items() if key not in {"default", "required"}}
        for name, flag in offered.items()
    }
    assert list(lost(wanted, current, "cli")) == []
    for name, flag in current.items():
        if flag.get("required") and flag["command"] in wanted:
            assert offered.get(name, {}).get("required"), f"{name} is required now"


def test_commands_flags_and_variables_are_kept(offered, current):
    assert_commands_are_kept(offered["cli"], current["cli"])


def test_chaos_commands_and_flags_are_kept(old):
    def renamed(path):
        program, *words = path.split()
        return " ".join([program, *_current_names(words)])

    offered = {
        renamed(path): flag and flag | {"command": renamed(flag["command"])}
        for path, flag in old.probe("chaos_surface").items()
    }
    assert "chaos run --seed" in offered
    assert_commands_are_kept(offered, cli_surface(get_command(chaos_app), "chaos"))


def test_make_targets_are_kept(offered, current):
    for target in offered["Make targets"]:
        assert any(fnmatch(target, rule) for rule in current["Make targets"]), target


def test_old_import_paths_resolve(old):
    missing = lost_import_paths(old, NEW)
    assert not missing, f"add these to ddq/_compat.py: {missing}"


def assert_tasks_are_whole(address, stored):
    _, content, leases = stored
    found = NEW.probe("dump", address)
    assert found.keys() == content.keys()
    assert list(lost(content, found, "data")) == []
    assert NEW.probe("retry", address) == {}
    NEW.probe("finish", address, leases)


@WITH_SERVERS
def test_old_data_opens_and_the_old_version_can_take_over_again(old, stored, data):
    with NEW.serving(data) as (address, _):
        assert_tasks_are_whole(address, stored)
        left = old.probe("dump", address)
    with old.serving(data) as (address, _):
        found = old.probe("dump", address)
    assert found.keys() == left.keys()
    assert list(lost(left, found, "downgrade")) == []


@WITH_SERVERS
def test_old_data_survives_store_upgrade(stored, data):
    socket = str(data / "valkey.sock")
    with NEW.serving(data) as (address, _):
        NEW.run("upgrade", "-c", CLI, "store", "upgrade", "--yes", "--store", f"unix://{socket}")
        NEW.probe("await_upgrade", socket)
        assert_tasks_are_whole(address, stored)


@pytest.mark.parametrize("old", ["6a04e9e2"], indirect=True)
async def test_old_processes_cannot_drop_a_successor(old, tmp_path_factory):
    """A server and a scheduler of format 3 keep running although the store is upgraded."""
    data = tmp_path_factory.mktemp("mixed") / "data"
    socket, wait = str(data / "valkey.sock"), timedelta(seconds=30)
    store = SimpleNamespace(url=f"unix://{socket}")
    with old.serving(data) as (address, _), redis.Redis(unix_socket_path=socket) as raw:
        async with (
            serving(store, scheduler=False) as server,
            Client(server.address) as new,
            Client(address) as stale,
        ):
            mode = OnConflict.DEBOUNCE_OR_FOLLOW
            await stale.enqueue("jobs", task_id="a", key="k")
            (lease,) = await stale.retrieve("jobs", lease=timedelta(hours=1), wait=wait)
            for client, error in ((stale, InvalidArgument), (new, UpgradeRequired)):
                with pytest.raises(error):
                    await client.enqueue("jobs", task_id="a", on_conflict=mode)
            await stale.extend(lease)

            command = ["store", "upgrade", "--yes", "--store", store.url]
            assert await asyncio.to_thread(main, command) == 0
            await new.enqueue("jobs", b"next", task_id="a", on_conflict=mode)
            raw.zadd("ddq:leases:{jobs}", {"a": 0})  # the lease has expired
            log = data.with_suffix(".log")
            await eventually(
                lambda: f"format {FORMAT}" in log.read_text(), 60, "no sweep was rejected"
            )
            for settle in (stale.ack, stale.nack, stale.release, stale.run_again):
                with pytest.raises(OutcomeUnknown, match="use a newer ddq"):
                    await settle(lease)

            await new.ack(lease)
            task = await new.get_task("jobs", "a")
            assert (task.state, task.payload) == (TaskState.SCHEDULED, b"next")


@WITH_SERVERS
def test_mixed_clients_and_servers_work_and_keep_their_metrics(old, tmp_path):
    exported = []
    for server in (old, NEW):
        with server.serving(tmp_path / server.name) as (address, url):
            for client in (old, NEW):
                client.probe("program", address, client.name)
            exported.append(metrics(url))
    assert list(lost(*exported, "metric")) == []
