"""The code of docs/RECIPES.md runs as it stands, and does what its recipe says."""

import asyncio
import contextlib
import io
import json
import os
import re
import shlex
import shutil
import signal
import sys
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime, timedelta
from email.message import Message
from pathlib import Path
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import grpc
import pytest
import yaml

from ddq.app import CancelResult, RescheduleResult
from ddq.client import Access, Client, TaskState
from ddq.config import Settings
from ddq.errors import InvalidArgument, Unauthenticated
from ddq.testing import ddq_address, ddq_queue
from tests.support.certificates import authority, server_pair
from tests.support.server import serving
from tests.topology.test_real_tls import free_port
from tools.repo import ROOT

__all__ = ["ddq_address", "ddq_queue"]

pytestmark = pytest.mark.slow

YEAR = datetime.now(UTC).year + 2
# The page's date must stay in the future.
PAGE = (ROOT / "docs/RECIPES.md").read_text().replace("datetime(2030,", f"datetime({YEAR},")
BLOCKS = dict(re.findall(r"<!-- tested: (.+?) -->\n```\w+\n(.*?)```\n", PAGE, flags=re.DOTALL))
APP_LINE = 'app = App("reminders")\n'
REMOTE = "queue.example.org:50051"
DUE = datetime(YEAR, 7, 5, 9, tzinfo=ZoneInfo("Europe/Berlin"))
HOUR = timedelta(hours=1)


def source(*recipes: str, app: str = APP_LINE) -> str:
    """Return reminders.py with these recipes added, and with this code for the App's line."""
    assert APP_LINE in BLOCKS["date"]
    return "\n".join([BLOCKS["date"].replace(APP_LINE, app), *(BLOCKS[name] for name in recipes)])


def load(*recipes: str, app: str = APP_LINE) -> SimpleNamespace:
    names = {"__name__": "reminders"}
    exec(source(*recipes, app=app), names)  # noqa: S102 - the page's own examples
    return SimpleNamespace(**names)


@pytest.fixture(autouse=True)
def _project_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "reminders.py").write_text(source())
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)


@contextlib.asynccontextmanager
async def started(*command: str, **variables: str) -> AsyncIterator[asyncio.subprocess.Process]:
    process = await asyncio.create_subprocess_exec(
        *command,
        env=os.environ | variables,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    try:
        async with asyncio.timeout(100):
            yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def shell(script: str) -> str:
    async with started("sh", "-ec", script) as process:
        output = (await process.communicate())[0].decode()
    assert process.returncode == 0, output
    return output


def test_every_block_has_a_test():
    assert PAGE.count("```") == 2 * len(BLOCKS)
    tests = Path(__file__).read_text()
    used = re.findall(r'(?:BLOCKS\[|load\(|source\(|localized\()"(.+?)"', tests)
    assert BLOCKS.keys() - set(used) == set()


def test_a_task_is_due_at_the_local_time_of_its_date(ddq_queue):
    service = load()
    for _ in range(2):
        service.schedule("summer", "ada", "tea", DUE)
    service.schedule("winter", "ada", "tea", DUE.replace(month=12))
    assert [call.task.due_time for call in ddq_queue.enqueued(service.remind)] == [
        datetime(YEAR, 7, 5, 7, tzinfo=UTC),
        datetime(YEAR, 12, 5, 8, tzinfo=UTC),
    ]
    with pytest.raises(InvalidArgument, match="zone"):
        service.schedule("naive", "ada", "tea", DUE.replace(tzinfo=None))
    service.schedule("past", "ada", "tea", datetime.now(UTC) - HOUR)
    assert list(ddq_queue.run(service.app, within=timedelta(0))) == ["past"]


@pytest.mark.usefixtures("ddq_queue")
async def test_the_first_run():
    assert "\nada: Tea is ready\n" in await shell(BLOCKS["first run"])


def test_a_task_moves_or_is_replaced(ddq_queue):
    service = load("move")

    def pending():
        calls = ddq_queue.enqueued(service.remind)
        return [(call.arguments["text"], call.task.due_time) for call in calls]

    assert service.remind.reschedule("a", due=DUE) is RescheduleResult.NOT_FOUND
    service.schedule("a", "ada", "tea", DUE)
    assert service.move("a", DUE + HOUR)
    assert pending() == [("tea", DUE + HOUR)]
    service.schedule("a", "ada", "coffee", DUE + 9000 * HOUR)
    assert pending() == [("coffee", DUE + 9000 * HOUR)]
    ddq_queue.run(service.app)
    assert not service.move("a", DUE)

    service.schedule("a", "ada", "milk", DUE)
    assert pending() == [("milk", DUE)]
    service.remind.cancel("a")
    assert pending() == []
    service.schedule("a", "ada", "milk", DUE)
    assert pending() == [("milk", DUE)]


def test_tasks_are_cancelled_by_id_and_by_key(ddq_queue):
    service = load("cancel", "debounce")
    service.on_edit("ada", "Draft")
    for reminder_id, user in zip("abcd", ["ada", "ada", "ada", "bob"], strict=True):
        service.schedule(reminder_id, user, "tea", DUE)
    assert service.cancel("a")
    assert service.cancel_all("ada") == 3
    assert list(ddq_queue.run(service.app)) == ["d"]
    assert not service.cancel("d")
    assert service.remind.cancel("d") is CancelResult.FINISHED


async def test_a_task_is_inspected(ddq_queue):
    service = load("inspect")
    with service.client():
        assert service.status("tea") == "unknown"
        service.schedule("tea", "ada", "Tea is ready", DUE)
        assert service.status("tea") == f"due at {YEAR}-07-05 07:00:00+00:00"
        task, listing = await asyncio.gather(*map(shell, BLOCKS["inspect commands"].splitlines()))
        assert re.search(r"state +SCHEDULED", task)
        assert re.search(r"\btea\b", listing)
        await ddq_queue.run_async(service.app)
        assert service.status("tea") == "succeeded"


async def test_an_async_task_runs_beside_a_sync_task(ddq_queue, capsys):
    service = load("async")
    task_id = await service.push_later("ada", "hello")
    await service.remind.options(due=DUE).enqueue_async("bob", "tea")
    (call,) = ddq_queue.enqueued(service.push)
    assert (call.id, call.delay) == (task_id, timedelta(minutes=5))
    await ddq_queue.run_async(service.app)
    assert capsys.readouterr().out == "pushed to ada: hello\nbob: tea\n"


@pytest.fixture
def webhook(monkeypatch: pytest.MonkeyPatch) -> Iterator[SimpleNamespace]:
    """Replace urlopen by a function that responds with the status of the yielded object."""
    state = SimpleNamespace(status=200, bodies=[])
    with contextlib.ExitStack() as stack:

        def urlopen(url, data, **_):
            state.bodies.append(data)
            if state.status == 200:
                return io.BytesIO()
            error = urllib.error.HTTPError(url, state.status, "failed", Message(), io.BytesIO())
            stack.callback(error.close)
            raise error

        monkeypatch.setattr(urllib.request, "urlopen", urlopen)
        yield state


def test_a_failure_is_retried_with_backoff(ddq_queue, webhook):
    service, webhook.status = load("retry"), 503
    service.call_webhook.enqueue("url", "tea")
    for backoff_s in (30, 60, 120, 240, 480, 600, 600):
        ddq_queue.run(service.app, raise_errors=False)
        (task,) = ddq_queue.tasks("reminders")
        assert backoff_s <= (task.due_time - task.update_time).total_seconds() <= 1.1 * backoff_s
    ddq_queue.run(service.app, raise_errors=False)
    assert [task.attempt for task in ddq_queue.tasks("reminders", TaskState.DEAD)] == [8]


async def test_a_dead_task_is_found_and_redriven(ddq_queue, webhook):
    service, webhook.status = load("retry"), 410
    service.call_webhook.options(task_id="hook-7").enqueue("url", "tea")
    await ddq_queue.run_async(service.app, raise_errors=False)
    summary, listing, redrive = BLOCKS["dead"].splitlines()
    counts, tasks = await asyncio.gather(shell(summary), shell(listing))
    assert "call_webhook" in counts
    assert "the webhook was removed" in counts
    assert "hook-7" in tasks
    await shell(redrive)
    webhook.status = 200
    await ddq_queue.run_async(service.app)
    task = ddq_queue.client.get_task("reminders", "hook-7")
    assert (task.state, webhook.bodies) == (TaskState.SUCCEEDED, [b"tea", b"tea"])


async def test_two_workers_enqueue_one_task_for_the_next_morning(ddq_queue):
    app = load("cron").app
    async with Client(ddq_queue.address) as client:
        workers = [app.worker(client, handle_signals=False) for _ in range(2)]
        running = asyncio.gather(*(worker.run() for worker in workers))
        while not ddq_queue.tasks("reminders", TaskState.SCHEDULED):  # noqa: ASYNC110 - no event
            await asyncio.sleep(0.05)
        for worker in workers:
            worker.stop()
        await running
    # Shortly before 08:00, today's occurrence is there too.
    times = [task.due_time.astimezone(DUE.tzinfo) for task in ddq_queue.tasks("reminders")]
    assert len(times) == len(set(times))
    assert {(time.hour, time.minute, time.weekday() < 5) for time in times} == {(8, 0, True)}


def test_a_user_subscribes_moves_and_unsubscribes(ddq_queue, capsys):
    service = load("series")
    for zone in ("Europe/Berlin", "Asia/Tokyo"):
        service.subscribe("ada", zone)
        (call,) = ddq_queue.enqueued(service.digest)
        assert f"{call.task.due_time.astimezone(ZoneInfo(zone)):%a %H:%M}" == "Mon 09:00"
    ddq_queue.run(service.app)
    assert capsys.readouterr().out == f"ada: your week up to {call.task.due_time}\n"
    (following,) = ddq_queue.enqueued(service.digest)
    assert following.task.due_time == call.task.due_time + timedelta(weeks=1)
    service.unsubscribe("ada")
    assert ddq_queue.enqueued(service.digest) == []


def test_a_burst_leaves_one_task_with_the_newest_arguments(ddq_queue, capsys):
    service = load("debounce")
    service.on_edit("ada", "Draft")
    (first,) = ddq_queue.enqueued(service.remind)
    service.on_edit("ada", "Plan")
    (second,) = ddq_queue.enqueued(service.remind)
    assert first.delay == timedelta(minutes=10)
    assert second.task.due_time > first.task.due_time
    ddq_queue.run(service.app)
    assert capsys.readouterr().out == "ada: Plan has changed\n"


def test_a_result_is_polled(ddq_queue):
    service = load("result")
    task_id = service.start_export("ada")
    assert service.export_url(task_id) is None
    ddq_queue.run(service.app)
    assert service.export_url(task_id) == "/exports/ada.ics"


def test_a_user_has_one_leased_task_and_others_pass(ddq_queue):
    service = load("key limit")
    for user in ("ada", "ada", "bob"):
        service.request_sync(user)
    found = [ddq_queue.client.retrieve("reminders", wait=timedelta(seconds=s)) for s in (30, 30, 0)]
    assert [each.task.key for leases in found for each in leases] == ["sync:ada", "sync:bob"]


def test_only_a_commit_schedules_moves_or_cancels(ddq_queue, tmp_path, monkeypatch, request):
    monkeypatch.setenv("DATABASE_URL", f"sqlite:///{tmp_path}/reminders.db")
    service = load(app=BLOCKS["outbox"])
    request.addfinalizer(service.engine.dispose)

    def due_times():
        return [call.task.due_time for call in ddq_queue.enqueued(service.remind)]

    with service.Session(service.engine) as session:
        service.save(session, "a", "ada", "tea", DUE)
        session.rollback()
        assert due_times() == []
        for due in (DUE, DUE + HOUR):
            service.save(session, "a", "ada", "tea", due)
            session.commit()
            assert due_times() == [due]
        service.delete(session, "a")
        session.commit()
        assert due_times() == []
        service.save(session, "b", "ada", "tea", DUE)
        session.commit()
    assert service.remind.reschedule("b", due=DUE) is RescheduleResult.NOT_FOUND


async def test_the_tests_pass_with_all_recipes_in_one_file(tmp_path):
    added = ["move", "cancel", "inspect", "async", "retry", "cron", "debounce", "result"]
    (tmp_path / "reminders.py").write_text(source("key limit", "series", *added))
    (tmp_path / "conftest.py").write_text(BLOCKS["conftest"])
    (tmp_path / "test_reminders.py").write_text(BLOCKS["tests"])
    assert "3 passed" in await shell("PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 pytest -q")


@pytest.fixture
async def remote(store_server, tmp_path) -> AsyncIterator[str]:
    """Yield the address of a server that requires TLS and the page's token."""
    await shell(BLOCKS["token"])
    authority().write(tmp_path)
    cert, key = server_pair().write(tmp_path, "server")
    settings = Settings(
        drain_ms=1,
        tls_server_cert=str(cert),
        tls_server_key=str(key),
        access_file=str(tmp_path / "access.json"),
    )
    credentials = grpc.ssl_channel_credentials(authority().pem)
    async with serving(store_server, settings, credentials=credentials) as server:
        yield server.address


def localized(name: str, address: str) -> str:
    """Return a block with the test's server and folders instead of those of a real host."""
    text = BLOCKS[name]
    assert REMOTE in text
    text = text.replace(REMOTE, address).replace("/opt/reminders/.venv/bin/", "")
    return re.sub(r"/(?:etc|opt)/reminders\b", str(Path.cwd()), text)


async def test_an_app_connects_by_variables_or_by_arguments(remote):
    await shell(localized("variables", remote) + "python reminders.py")
    service = load("inspect", app=localized("access", remote))
    with contextlib.closing(service.app), service.client():
        assert await service.remind.cancel_async("tea") is CancelResult.CANCELLED
        assert await asyncio.to_thread(service.status, "tea") == "cancelled"
    async with Client(remote, access=Access(tls_ca="ca.pem")) as without_token:
        with pytest.raises(Unauthenticated):
            await without_token.get_task("reminders", "tea")


async def test_the_server_accepts_the_token_and_promotes_a_task(tmp_path_factory):
    shutil.copytree(
        ROOT / "deploy/compose", "deploy/compose", ignore=shutil.ignore_patterns("secrets", ".env")
    )
    shutil.copy(ROOT / ".gitignore", ".")
    await shell("git init --quiet && git add --all")
    address, home = f"127.0.0.1:{free_port()}", str(tmp_path_factory.mktemp("home"))
    script = BLOCKS["server"].replace("0.0.0.0:50051", f"{address} --metrics-listen 127.0.0.1:0")
    script = script.replace("ddq serve", "exec ddq serve")
    async with started("sh", "-ec", script, HOME=home) as server:
        assert server.stdout is not None
        await server.stdout.readuntil(address.encode())
        secrets = "deploy/compose/secrets"
        access = Access(tls_ca=f"{secrets}/ca.pem", token_file=f"{secrets}/token")
        async with Client(address, access=access) as client:
            await client.enqueue("reminders", task_id="tea", delay=timedelta(milliseconds=100))
            (lease,) = await client.retrieve("reminders", wait=timedelta(seconds=30))
    assert lease.task.id == "tea"
    assert await shell("git ls-files --others --exclude-standard") == ""


SLOW_TASK = """
import asyncio

@app.task
async def slow() -> None:
    print("started")
    await asyncio.sleep(0.5)
"""


async def check_worker(address: str, command: list[str], variables: dict[str, str], stop_time: str):
    """Check that the worker finishes its task after SIGTERM, and has the time for that."""
    grace = command[command.index("--grace") + 1]
    assert int(stop_time.removesuffix("s")) >= int(grace.removesuffix("s")) + 20
    await asyncio.to_thread(Path("reminders.py").write_text, source("cron") + SLOW_TASK)
    async with (
        Client(address, access=Access(tls_ca="ca.pem", token_file="token")) as client,
        started(*command, **variables) as worker,
    ):
        await client.enqueue("reminders", b'{"function":"slow","arguments":{}}', task_id="slow")
        assert worker.stdout is not None
        await worker.stdout.readuntil(b"\nstarted\n")
        worker.send_signal(signal.SIGTERM)
        output, _ = await worker.communicate()
        assert worker.returncode == 0, output
        assert (await client.get_task("reminders", "slow")).state is TaskState.SUCCEEDED


async def test_the_command_of_the_systemd_unit(remote):
    lines = re.findall(r"(?m)^(\w+)=(.*)$", localized("systemd", remote))
    unit = dict(lines)
    variables = dict(value.split("=") for name, value in lines if name == "Environment")
    assert (unit["WorkingDirectory"], unit["KillMode"]) == (str(Path.cwd()), "mixed")
    await check_worker(remote, shlex.split(unit["ExecStart"]), variables, unit["TimeoutStopSec"])


async def test_the_command_of_the_container(remote):
    image = dict(line.split(" ", 1) for line in BLOCKS["dockerfile"].splitlines())
    service = yaml.safe_load(localized("compose", remote))["services"]["worker"]
    variables = dict([image["ENV"].split("=")]) | service["environment"]
    assert image["COPY"] == "reminders.py ./"
    assert service["volumes"] == [f"{Path.cwd()}:{Path.cwd()}:ro"]
    await check_worker(remote, json.loads(image["CMD"]), variables, service["stop_grace_period"])
