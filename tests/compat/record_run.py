"""Records a small chaos run with the code of a release, and packs it for test_saved_runs.py.

Start this script in a checkout of the release, with the arguments of `chaos run`:

    PYTHONPATH=. python -P record_run.py ARCHIVE.tar.xz master-killed --rate 4 --cluster process

Add `--bug client-clock` for an INVALID run. The release writes and judges every file. To keep the
archive small, the traffic and the gates are lowered, and most samples of CPU waits are dropped.
"""

import importlib
import io
import pkgutil
import sys
import tarfile
from pathlib import Path

GATES = {"faults verified": 1, "failovers": 1, "operations": 50}
APPLICATION_RATE = 2.0
WAITS_KEPT_MAX_COUNT = 500
RUNS = Path("chaos/runs")


def lower_traffic_and_gates():
    if Path("chaos/runner.py").exists():
        importlib.import_module("chaos.runner")._gates = lambda *_: GATES
        return
    if Path("chaos/runner/nemesis.py").exists():
        importlib.import_module("chaos.runner.nemesis").required_gates = lambda *_: GATES
        application = importlib.import_module("chaos.runner.application")
        application.RATE, application.application_gates = APPLICATION_RATE, lambda _: {}
        return
    importlib.import_module("chaos.experiments.scenario_run").required_gates = lambda *_: GATES
    if Path("chaos/experiments/ddq_application.py").exists():
        importlib.import_module("chaos.experiments.ddq_application").RATE = APPLICATION_RATE


def thin_out(waits):
    if waits.exists():
        lines = waits.read_text().splitlines(keepends=True)
        waits.write_text("".join(lines[:: 1 + len(lines) // WAITS_KEPT_MAX_COUNT]))


def pack(folder, archive):
    """Pack the files that the checker reads and its results, without owners or times."""
    with tarfile.open(archive, "w:xz") as packed:
        for file in sorted([*folder.glob("*.json*"), *folder.rglob("*.log")]):
            member = tarfile.TarInfo(file.relative_to(folder).as_posix())
            member.size = file.stat().st_size
            packed.addfile(member, io.BytesIO(file.read_bytes()))


if __name__ == "__main__":
    lower_traffic_and_gates()
    main = pkgutil.resolve_name("chaos.__main__:main")
    main(["run", *sys.argv[2:]])
    newest = max(RUNS.glob("20*"))
    thin_out(newest / "waits.jsonl")
    main(["check", str(newest)])
    pack(newest, sys.argv[1])
