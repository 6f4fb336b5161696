"""On Windows a command works, or says in one line that it cannot and what to do.

Other systems simulate Windows. On Windows itself, CI runs the quick tests of this file without
tests/conftest.py, which needs a store.
"""

import socket
import subprocess
import sys

import pytest

from ddq.cli.commands import COMMANDS
from ddq.ops.backup.files import new_file
from ddq.testing.embedded import running_server
from tests.cli.conftest import TIMEOUT_S
from tests.support.windows import AS_ON_WINDOWS, act_as_windows

STORE = "--store redis://{address}"
NODE = "--sentinels {address} --announce {address} --data data"
NO_TOKENS = '{"version": 1, "entries": []}'
IMPOSSIBLE = [
    "dev --listen {address}",
    "demo",
    f"serve {STORE} --listen 127.0.0.1:0 --store-wait-ms 1",
    f"serve {STORE} --listen 127.0.0.1:0 --store-wait-ms 1 --processes 2",
    f"scheduler {STORE} --store-wait-ms 1 --processes 2",
    "scheduler --store unix://{folder}/valkey.sock --store-wait-ms 1",
    f"node {NODE}",
    "store check --store unix://{folder}/valkey.sock",
    "store check --store embedded:data",
    "token create me --scope *:admin --access-file access.json --out token",
    "token revoke me --access-file access.json",
    "work hello --address {address} -- cat",
]


@pytest.fixture
def address():
    """An address at which nothing listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.mark.parametrize("command", IMPOSSIBLE)
def test_a_command_that_cannot_work_advises_wsl(cli, command, address, tmp_path, monkeypatch):
    cli.ok("--help")  # libraries choose by platform at their import
    monkeypatch.chdir(tmp_path)
    (tmp_path / "access.json").write_text(NO_TOKENS)
    folder = tmp_path.as_posix().removeprefix(tmp_path.drive)
    with act_as_windows():
        ran = cli(*(word.format(address=address, folder=folder) for word in command.split()))
    assert (ran.status != 0, ran.out, ran.err.count("\n")) == (True, "", 1), ran
    assert "WSL" in ran.err
    assert [path.read_text() for path in tmp_path.iterdir()] == [NO_TOKENS]


@pytest.mark.long
def test_the_other_commands_work(server_address, topic):
    commands = [
        *(f"{name} --help" for name in COMMANDS),
        f"enqueue {topic} hello",
        f"list {topic}",
        f"work {topic} --print --count 1",
        f"stats {topic}",
        f"dead list {topic}",
        f"topics delete {topic} --yes",
        "config show",
    ]
    program = f"""{AS_ON_WINDOWS}
from ddq.cli import main
os.environ["DDQ_ADDRESS"] = {server_address!r}
for command in {commands!r}:
    assert main(command.split()) == 0, command
"""
    ran = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=TIMEOUT_S, check=False
    )
    assert ran.returncode == 0, ran.stderr.decode()


def test_the_test_queue_advises_an_external_server_or_wsl():
    advice = pytest.raises(RuntimeError, match=r"Windows.*DDQ_TEST_ADDRESS.*WSL")
    with act_as_windows(), advice, running_server():
        pass


def test_a_backup_is_saved_although_a_folder_cannot_be_opened(tmp_path):
    with act_as_windows(), new_file(tmp_path / "backup", overwrite=False) as file:
        file.write(b"tasks")
    assert (tmp_path / "backup").read_bytes() == b"tasks"


@pytest.mark.slow
def test_the_celery_transport_can_be_imported_and_advises_wsl(address):
    program = f"""import kombu, kombu.transport.virtual, celery.app.task, celery.worker
{AS_ON_WINDOWS}
import ddq.celery
kombu.Connection("ddq://{address}/shop").ensure_connection()
"""
    ran = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=TIMEOUT_S, check=False
    )
    assert b"KombuError" in ran.stderr.splitlines()[-1], ran.stderr.decode()
    assert b"WSL" in ran.stderr.splitlines()[-1]
