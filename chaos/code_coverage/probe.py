"""Records executed lines and scripts in the harness and in every process that it starts."""

from __future__ import annotations

import atexit
import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import coverage

ROOT = Path(__file__).parents[2]
PACKAGES = ("worker", "client", "app", "scheduler", "store")
LINES, SCRIPTS = "lines", "scripts"
"""The files of a measurement. Each process adds a suffix to the first, and lines to the second."""
_FOLDER_VARIABLE = "CHAOS_COVERAGE_FOLDER"
_SAVE_PERIOD_S = 2.0


def new_coverage(folder: Path, *, own_file: bool = False) -> coverage.Coverage:
    """Return coverage.py, set up for ddq's packages and this folder."""
    made = coverage.Coverage(
        data_file=folder / LINES,
        data_suffix=own_file or None,
        source=[str(ROOT / "ddq" / package) for package in PACKAGES],
        config_file=False,
    )
    made.set_option("run:disable_warnings", ["no-data-collected"])
    # This core reports each line only once.
    made.set_option("run:core", "sysmon")
    return made


@contextlib.contextmanager
def measuring(folder: Path) -> Iterator[None]:
    """Measure this process and its children while the block runs."""
    folder = folder.absolute()
    folder.mkdir(parents=True, exist_ok=True)
    path = [str(Path(__file__).parent / "site"), str(ROOT), os.environ.get("PYTHONPATH", "")]
    variables = {_FOLDER_VARIABLE: str(folder), "PYTHONPATH": os.pathsep.join(filter(None, path))}
    with mock.patch.dict(os.environ, variables), _recording(folder):
        yield


def start_in_child() -> None:
    """Measure this process until it ends."""
    stack = contextlib.ExitStack()
    stack.enter_context(_recording(Path(os.environ[_FOLDER_VARIABLE])))
    atexit.register(stack.close)


@contextlib.contextmanager
def _recording(folder: Path) -> Iterator[None]:
    lines, stop = new_coverage(folder, own_file=True), threading.Event()

    def keep_saving() -> None:
        # Most processes of a run end by SIGKILL.
        while not stop.wait(_SAVE_PERIOD_S):
            lines.save()

    saver = threading.Thread(target=keep_saving, name="chaos coverage", daemon=True)
    saver.start()
    lines.start()
    try:
        with _noting_scripts(folder / SCRIPTS):
            yield
    finally:
        lines.stop()
        stop.set()
        saver.join()
        lines.save()


def _noting_scripts(path: Path) -> contextlib.AbstractContextManager[object]:
    from ddq.store.pipeline.runner import ScriptRunner  # noqa: PLC0415 - its import is measured

    run, seen = ScriptRunner.route, set[str]()

    async def noted(runner: ScriptRunner, script: Any, *args: Any, **options: Any) -> Any:
        committed = await run(runner, script, *args, **options)
        if script.name not in seen:
            seen.add(script.name)
            with path.open("a") as file:
                file.write(f"{script.name}\n")
        return committed

    return mock.patch.object(ScriptRunner, "route", noted)
