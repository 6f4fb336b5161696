"""ddq work MODULE:APP."""

import select
import signal
import subprocess
import sys

import pytest

from ddq.cli import main
from ddq.client import SyncClient, TaskState
from tests.cli.conftest import spawn

MODULE = """
from ddq.app import App
app = App({topic!r}, address={address!r})

@app.task
def count(n: int):
    print("ran", n)
    if n == 1:
        count.enqueue(2)
"""


@pytest.fixture
def module(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setenv("DDQ_ADDRESS", f"unix:{tmp_path}/none")
    yield tmp_path / "my_tasks.py"
    if app := getattr(sys.modules.pop("my_tasks", None), "app", None):
        app.close()


@pytest.mark.parametrize("source", ["flag", "app", "environment"])
def test_tasks_enqueue_on_the_server_of_their_worker(
    module, ddq_address, source, monkeypatch, capfd
):
    addresses = {"flag": f"unix:{module}.none", "app": ddq_address}
    module.write_text(MODULE.format(topic=source, address=addresses.get(source)))
    if source == "environment":
        monkeypatch.setenv("DDQ_ADDRESS", ddq_address)
    with SyncClient(ddq_address) as client:
        client.enqueue(source, b'{"function": "count", "arguments": {"n": 1}}')
    flags = ["--address", ddq_address] if source == "flag" else []
    assert main(["work", "my_tasks:app", "--count", "2", *flags]) == 0
    assert capfd.readouterr().out == "ran 1\nran 2\n"


@pytest.mark.parametrize(
    ("arguments", "text", "message"),
    [
        ("absent:app", "", "No module named 'absent'"),
        ("my_tasks:", "", "MODULE:APP"),
        ("my_tasks:app", "", "no ddq.app.App called 'app'"),
        ("my_tasks.py:app", "", "ddq work my_tasks:app"),
        ("my_tasks:app mail", "", "MODULE:APP"),
        ("my_tasks --reload", "app = App('a')", "ddq work MODULE:APP --reload"),
        ("my_tasks:app", "import ddq.app\nddq.app.App('a').recurring(cron='x')", "line 2"),
    ],
)
def test_a_bad_target_says_why(module, capfd, arguments, text, message):
    module.write_text(text)
    assert main(["work", *arguments.split()]) == 2
    assert message in capfd.readouterr().err


SEVERAL = """
from ddq.app import App, AppGroup
from ddq.client import Access
app, other = App("first"), App({other})
app.task(lambda: print("first"), name="run")
other.task(lambda: print("second"), name="run")
"""


@pytest.mark.parametrize("targets", ["my_tasks:app my_tasks:other", "my_tasks:both"])
def test_one_command_runs_several_apps(module, ddq_queue, capfd, targets):
    other = f"'second', address='unix:{module}.none', access=Access(token='other')"
    module.write_text(SEVERAL.format(other=other) + "both = AppGroup(app, other)")
    (token := module.with_name("token")).write_text("t" * 32)
    for topic in ("first", "second"):
        ddq_queue.client.enqueue(topic, b'{"function": "run", "arguments": {}}')
    flags = ["--address", ddq_queue.address, "--token-file", str(token)]
    assert main(["work", *targets.split(), "--count", "2", *flags]) == 0
    assert sorted(capfd.readouterr().out.split()) == ["first", "second"]


@pytest.mark.parametrize(
    ("other", "message"),
    [
        ("'first'", "two Apps use the topic first"),
        ("'second', address='unix:none'", "override both with --address"),
        ("'second', access=Access(token='other')", "override both with --token-file"),
    ],
)
def test_apps_that_cannot_share_a_worker_are_rejected(module, capfd, other, message):
    module.write_text(SEVERAL.format(other=other))
    assert main(["work", "my_tasks:app", "my_tasks:other"]) == 2
    assert message in capfd.readouterr().err


def test_a_file_that_a_loaded_module_hides_must_be_renamed(module, ddq_address, capfd):
    hidden = module.with_name("queue.py")
    hidden.write_text(MODULE.format(topic="hidden", address=ddq_address))
    assert main(["work", "queue:app"]) == 2
    assert "rename queue.py" in capfd.readouterr().err
    hidden.rename(module)
    with SyncClient(ddq_address) as client:
        client.enqueue("hidden", CALL)
    assert main(["work", "my_tasks:app", "--count", "1"]) == 0


def test_what_a_task_prints_reaches_a_pipe_at_once(module, ddq_address, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    module.write_text(MODULE.format(topic="piped", address=ddq_address))
    with SyncClient(ddq_address) as client:
        client.enqueue("piped", CALL)
    command = [sys.executable, "-c", "import sys; from ddq.cli import main; sys.exit(main())"]
    with subprocess.Popen([*command, "work", "my_tasks:app"], stdout=subprocess.PIPE) as worker:
        try:
            assert select.select([worker.stdout], [], [], 30)[0]
            assert worker.stdout.readline() == b"ran 7\n"
        finally:
            worker.kill()


CALL = b'{"function": "count", "arguments": {"n": 7}}'


def test_only_print_discards_a_task(ddq_queue):
    ddq_queue.client.enqueue("shop", CALL, task_id="a")
    assert main(["work", "shop", "--count", "1"]) == 2
    task = ddq_queue.client.get_task("shop", "a")
    assert (task.state, task.attempt) == (TaskState.READY, 0)
    assert main(["work", "shop", "--count", "1", "--print"]) == 0
    assert ddq_queue.client.get_task("shop", "a").state is TaskState.SUCCEEDED


def test_a_worker_says_what_it_runs_and_that_its_topic_is_missing(module, ddq_queue, capfd):
    schedule = "app.recurring(cron='@yearly', name='sweep', args=[0])(count)"
    module.write_text(MODULE.format(topic="shop", address=None) + schedule)
    flags = ["--until-idle", "100ms", "--address", ddq_queue.address]
    assert main(["work", "my_tasks:app", *flags]) == 0
    assert capfd.readouterr().err.splitlines()[:4] == [
        f"ddq: working on shop at {ddq_queue.address}",
        "ddq: functions: count, sweep",
        "ddq: schedule of sweep: @yearly in UTC",
        f"ddq: topic shop does not exist yet at {ddq_queue.address}; waiting for its first task",
    ]
    ddq_queue.client.enqueue("shop", CALL)
    assert main(["work", "my_tasks:app", *flags]) == 0
    assert "does not exist" not in capfd.readouterr().err


def test_reload_without_watchfiles_names_the_install_command(module, monkeypatch, capfd):
    monkeypatch.setitem(sys.modules, "watchfiles", None)
    assert main(["work", "my_tasks:app", "--reload"]) == 2
    assert 'pip install "watchfiles' in capfd.readouterr().err


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_reload_survives_a_syntax_error_and_runs_the_new_code(module, ddq_queue):
    source = MODULE.format(topic="shop", address=ddq_queue.address)
    module.write_text(source)
    with spawn("work", "my_tasks:app", "--reload", text=True) as worker:

        def wait_for(text):
            assert any(text in line for line in worker.stderr), text

        try:
            wait_for("does not exist yet")
            module.write_text(source + "(")
            wait_for("waiting for a change")
            module.write_text(source.replace('"ran"', '"new"').replace("n)", "n, flush=True)"))
            wait_for("reloading: my_tasks.py changed")
            ddq_queue.client.enqueue("shop", CALL)
            assert worker.stdout.readline() == "new 7\n"
            worker.send_signal(signal.SIGINT)
            wait_for("1 acked")
            assert worker.wait(60) == 0
        finally:
            worker.kill()


BLOCKING = """
import asyncio, time
from ddq.app import App
app = App("blocking")

def block():
    print("blocking", flush=True)
    for _ in range(1000):
        time.sleep(0.1)

async def block_the_loop():
    block()

async def block_a_thread():
    await asyncio.to_thread(block)

app.on_start({hook})
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hook", "limit_s"), [("block", 100), ("block_the_loop", 1.1), ("block_a_thread", 1.1)]
)
def test_the_second_signal_stops_a_worker_whose_hook_blocks(module, ddq_address, hook, limit_s):
    module.write_text(BLOCKING.format(hook=hook))
    limit = f"import ddq.cli.work.supervising; ddq.cli.work.supervising.EXIT_MAX_S = {limit_s}"
    command = [sys.executable, "-c", f"{limit}; import sys; sys.exit(ddq.cli.main())"]
    command += ["work", "my_tasks:app", "--address", ddq_address]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as worker:
        try:
            assert worker.stdout.readline() == "blocking\n"
            # Two of the same kind could merge into one.
            worker.send_signal(signal.SIGINT)
            worker.send_signal(signal.SIGTERM)
            assert worker.wait(25) == 130
        finally:
            worker.kill()
