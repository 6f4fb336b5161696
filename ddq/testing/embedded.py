"""Start the embedded queue, and point the application at it, under any test runner."""

import atexit
import contextlib
import functools
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from ddq.app.connection import Connection
from ddq.base.child import launched
from ddq.client import Access
from ddq.client.access import VARIABLES
from ddq.outbox import Outbox
from ddq.testing.calls import follow_test_clock
from ddq.testing.clocks import use_real_time
from ddq.testing.external import VARIABLE, ExternalServer
from ddq.testing.loop import close_loop
from ddq.testing.outbox import OutboxRows
from ddq.testing.patches import Patcher, Patches
from ddq.testing.queue import Queue
from ddq.testing.timetable import Timetable
from ddq.worker.hooks import HookThreads
from ddq.worker.integrations import flask
from ddq.worker.integrations.django import DjangoConnections

_DDQ = [sys.executable, "-P", "-c", "import sys; from ddq.cli import main; sys.exit(main())"]
# Deleting each test's topics causes warnings, and unittest does not capture stderr.
_QUIET = ["--log-level", "error"]


@contextlib.contextmanager
def temporary_queue() -> Iterator[Queue]:
    """Yield an empty Queue, as the ``ddq_queue`` fixture does, for tests that run without pytest.

    In a ``unittest`` or Django test case, write ``self.enterContext(temporary_queue())`` in
    ``setUp``. The first use starts a server, which runs until the process exits. If
    ``DDQ_TEST_ADDRESS`` is set, the server at that address is used instead.

    Raises:
        RuntimeError: another test queue is in use, or the server has topics of other programs.
    """
    with Patches() as patches:
        if address := os.environ.get(VARIABLE):
            ExternalServer.use(address, patches)
        with emptied_queue(address or _shared_server(os.getpid()), patches) as queue:
            yield queue


@contextlib.contextmanager
def session_server() -> Iterator[str]:
    """Yield the address in ``DDQ_TEST_ADDRESS``, or else that of a temporary server."""
    if not (address := os.environ.get(VARIABLE)):
        with running_server() as address:
            yield address
        return
    with Patches() as patches:
        server = ExternalServer.use(address, patches)
        # Tests can use the address without a Queue, so check it first, and clean up after them.
        with temporary_queue():
            pass
        yield address
        if server.has_topics:
            with temporary_queue():
                pass


@functools.cache
def _shared_server(_pid: int) -> str:
    """Return the address of this process's server; `manage.py test --parallel` has several."""
    stack = contextlib.ExitStack()
    address = stack.enter_context(running_server())
    atexit.register(stack.close)
    return address


@contextlib.contextmanager
def running_server() -> Iterator[str]:
    """Start a temporary ``ddq dev`` server, and yield its address."""
    if sys.platform == "win32":
        raise RuntimeError(
            f"the test queue cannot start its server on Windows; set {VARIABLE} to the HOST:PORT "
            "of an empty `ddq dev` in WSL or in a container, or run the tests in WSL"
        )
    environment = {name: text for name, text in os.environ.items() if not name.startswith("DDQ_")}
    with (
        tempfile.TemporaryDirectory(prefix="ddq-") as folder,
        # Linux kills the server with the thread that starts it, and a test's thread may end early.
        HookThreads() as parent,
        parent.submit(
            subprocess.Popen,
            launched([*_DDQ, "dev", "--data", folder, "--listen", "127.0.0.1:0", *_QUIET]),
            stdout=subprocess.PIPE,
            env=environment,
        ).result() as server,
    ):
        try:
            for line in server.stdout or ():
                if line.lstrip().startswith(b"address "):
                    yield line.split()[1].decode()
                    return
            raise RuntimeError("ddq dev did not start; its stderr says why")
        finally:
            server.terminate()
            server.communicate()
            close_loop()


@contextlib.contextmanager
def emptied_queue(address: str, patches: Patcher) -> Iterator[Queue]:
    """Empty the server at this address, and make every App and ``DDQ_ADDRESS`` point to it."""
    if Connection.override is not None:
        raise RuntimeError(
            "a test queue is already in use, and a second one would discard or hide its tasks; "
            "use the Queue of the outer temporary_queue() or of the ddq_queue fixture"
        )
    patches.setenv("DDQ_ADDRESS", address)
    for variable in VARIABLES.values():
        patches.delenv(variable, raising=False)
    patches.setattr(DjangoConnections, "enabled", False)
    patches.setattr(flask, "enabled", False)
    use_real_time(patches, address)
    connection, timetable = Connection(address, Access()), Timetable()
    follow_test_clock(timetable, address, patches)
    patches.setattr(Connection, "override", connection)
    rows = OutboxRows()
    patches.setattr(Outbox, "observer", rows.observe)
    patches.setattr(Outbox, "databases_of_test", rows.databases)
    with connection.client as client, rows.watching():
        if server := ExternalServer.in_use.get(address):
            with server.reserved(client):
                yield Queue(address, client, timetable, rows, server.require_own)
            return
        for topic in list(client.list_topics()):
            client.delete_topic(topic.name)
        yield Queue(address, client, timetable, rows)
