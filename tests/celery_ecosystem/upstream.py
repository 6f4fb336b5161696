"""Run Celery's own integration tests on Redis and on ddq, and compare how each test ends.

The tests come from Celery's source package, which this downloads into .tools.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
from importlib import metadata
from pathlib import Path

from ddq.base.child import launched
from ddq.testing.embedded import running_server
from tests.bench import processes
from tools.repo import ROOT

FILES = [f"t/integration/test_{name}.py" for name in ("canvas", "tasks", "inspect")]
DIFFERENCES = {
    "test_inspect.py::test_Inspect::test_scheduled": "timers wait in the store",
    "test_canvas.py::test_chain::test_chord_header_id_duplicated_on_rabbitmq_msg_duplication"
    "[redis-group-ids]": "it publishes a property that is no JSON, and excuses only Redis",
}
"""The tests that end otherwise on ddq. docs/CELERY.md lists each reason."""
TRIES_COUNT = 3
"""Celery marks these tests as flaky, and runs each up to six times."""

PLUGIN = """
import json, os

def pytest_runtest_logreport(report):
    if report.when == "call" or not report.passed:
        with open(os.environ["OUTCOMES"], "a") as file:
            print(json.dumps([report.nodeid, report.outcome]), file=file)
"""


def source():
    """Return the folder of the source package of the installed Celery."""
    version, folder = metadata.version("celery"), ROOT / ".tools" / "celery-source"
    if not (tree := folder / f"celery-{version}").is_dir():
        flags = (
            "--quiet",
            "--no-deps",
            "--no-binary=celery",
            "--no-build-isolation",
            f"--dest={folder}",
        )
        subprocess.run(
            [sys.executable, "-m", "pip", "download", *flags, f"celery=={version}"], check=True
        )
        subprocess.run(["tar", "-xf", f"celery-{version}.tar.gz"], cwd=folder, check=True)
    return tree


async def outcomes(tree, ddq_address, tests, name):
    """Return how each test ends, with a new store for the results."""
    log = tree.parent / f"{name}.log"
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        shutil.copytree(tree / "t", folder / "t")
        shutil.copy(tree / "pyproject.toml", folder)
        (folder / "outcomes_plugin.py").write_text(PLUGIN)
        async with processes.store(folder) as (port, _):
            redis = f"redis://127.0.0.1:{port}"
            config = {"broker_url": redis, "result_backend": redis}
            if ddq_address:
                config["broker_url"] = f"ddq://{ddq_address}/{name}"
                config["broker_transport"] = "ddq.celery:Transport"
            (folder / "integration-tests-config.json").write_text(json.dumps(config))
            env = os.environ | {"TEST_BROKER": config["broker_url"], "TEST_BACKEND": redis}
            env |= {"REDIS_HOST": "127.0.0.1", "REDIS_PORT": str(port), "C_FORCE_ROOT": "1"}
            env |= {"OUTCOMES": str(folder / "outcomes")}
            pytest = [sys.executable, "-m", "pytest", "-v", "--tb=short", "-p", "outcomes_plugin"]
            pytest += ["-p", "celery.contrib.pytest"]
            with log.open("w") as output:
                process = await asyncio.create_subprocess_exec(
                    *launched([*pytest, *tests]), cwd=folder, env=env, stdout=output, stderr=output
                )
                await process.wait()
        if process.returncode not in {0, 1}:
            sys.exit(f"pytest could not run Celery's tests; see {log}")
        return dict(map(json.loads, (folder / "outcomes").read_text().splitlines()))


async def main(address, tests):
    tree = source()
    for turn in range(1, TRIES_COUNT + 1):
        redis, ddq = await asyncio.gather(
            outcomes(tree, None, tests, f"redis-{turn}"),
            outcomes(tree, address, tests, f"ddq-{turn}"),
        )
        different = [test for test in redis | ddq if redis.get(test) != ddq.get(test)]
        passed_count = sum(redis[test] == ddq.get(test) == "passed" for test in redis)
        alike_count = len(redis) - len(different)
        print(
            f"try {turn}: {alike_count} of {len(redis)} end alike, and {passed_count} of those pass"
        )
        if turn == 1 and 2 * [*redis.values()].count("passed") < len(redis):
            sys.exit(f"most tests fail on Redis too, so they show nothing; see {tree.parent}")
        for test in different:
            reason = DIFFERENCES.get(test.removeprefix("t/integration/"), "unexpected")
            print(
                f"  {test}: {redis.get(test)} on Redis, {ddq.get(test)} on ddq ({reason})",
                flush=True,
            )
        if not (
            tests := [t for t in different if t.removeprefix("t/integration/") not in DIFFERENCES]
        ):
            return 0
    print(*(f"DIFFERENT {test}" for test in tests), f"The logs are in {tree.parent}.", sep="\n")
    return 1


if __name__ == "__main__":
    with running_server() as ddq_address:
        sys.exit(asyncio.run(main(ddq_address, sys.argv[1:] or FILES)))
