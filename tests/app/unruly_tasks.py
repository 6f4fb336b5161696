"""An App whose tasks leak, crash, hang and freeze. Each event is a line on stdout."""

import asyncio
import contextlib
import ctypes
import os
import re
import resource
import subprocess
import sys
import threading
import time
from datetime import timedelta
from pathlib import Path

from ddq.app import App, current_job
from ddq.worker import executor

executor.CLEAN_UP_S, executor.HUNG_S = 0.1, 0.2
app = App("unruly")
leaked = []


def say(event):
    sys.stdout.write(f"{event} {os.getpid()}\n")


@app.task
def start_program():
    # In a group of its own, like a command of --exec.
    leaked.append(program := subprocess.Popen(["/bin/sleep", "120"], process_group=0))
    sys.stdout.write(f"program {program.pid}\n")


app.on_start(lambda: say(f"start{os.environ.get('DDQ_WORKER_PROCESS', '')}"))
app.on_stop(lambda: say("stop"))


@app.task
def plain():
    say("plain")


@app.task
def leak():
    leaked.append(b"x" * 200 * 2**20)
    say("leak")


@app.task
def crash():
    start_program()
    say("crash")
    os._exit(0)


@app.task
def segfault():
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)


@app.task
def fail():
    raise ValueError


@app.task
def wait():
    say("wait")
    while not Path("go").exists() and not current_job().wait_until_lost(0.02):
        pass


@app.task(max_run=timedelta(seconds=2))
def hang():
    start_program()
    say("hang")
    time.sleep(600)


@app.task(max_run=timedelta(seconds=2))
def hang_with_thread():
    threading.Thread(target=time.sleep, args=[600], daemon=False).start()
    hang()


@app.task(max_run=timedelta(milliseconds=100))
async def block_the_loop():
    time.sleep(600)  # noqa: ASYNC251


@app.task(max_run=timedelta(milliseconds=100))
async def ignore_the_cancellation():
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(100)


@app.task
def backtrack():
    # Unlike print, this write keeps the GIL, so no thread runs between the line and the freeze.
    line = b"backtrack %d\n" % os.getpid()
    ctypes.PyDLL(None).write(1, line, len(line))
    re.match(r"(\w+ ?)+$", "a" * 60 + "!")


@app.task
def ignore_the_stop():
    say("ignore")
    while not Path("go").exists():
        time.sleep(0.02)


@app.task
def debug():
    secret = 6 * 7  # noqa: F841 - the debugger prints it
    breakpoint()  # noqa: T100


@app.task
def leave_an_orphan():
    subprocess.run(["/bin/sh", "-c", "true &"], check=True)
    say("orphan")


@app.task
def look_for_children():
    try:
        os.waitpid(-1, os.WNOHANG)
    except ChildProcessError:
        say("childless")
