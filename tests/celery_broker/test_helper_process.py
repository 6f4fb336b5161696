"""What the helper process loads, and that it ends with its parent."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import grpc

from tests.celery_broker.site import PATIENCE_S, until
from tools.repo import ROOT

PUBLISH = """
import kombu, ddq.celery
from ddq.celery import launcher

def publish():
    connection.Producer().publish("", routing_key="celery")

launcher.EXIT_WAIT_S = 60
connection = kombu.Connection(sys.argv[1])
publish()
"""


def run(site, program, *folders):
    env = os.environ | {"SHOP_FOLDER": str(site.folder)}
    inherited = filter(None, [env.get("PYTHONPATH")])
    env["PYTHONPATH"] = os.pathsep.join(map(str, [*folders, ROOT, *inherited]))
    with (site.folder / "log").open("w") as log:
        command = [sys.executable, "-c", f"import sys\n{program}", site.url]
        done = subprocess.run(
            command, env=env, stdout=log, stderr=log, timeout=PATIENCE_S, check=False
        )
    assert done.returncode == 0, site.log


def assert_the_helper_is_reaped(site, first=""):
    late = "import atexit; atexit.register(lambda: publish())"
    pid = "print(*(process.pid for _, process in launcher._helpers.values()))"
    run(site, f"{first}\n{late}{PUBLISH}{pid}")
    assert not Path("/proc", str(int(site.log))).exists()
    assert site.counts().enqueued == 2


def test_a_process_reaps_its_helper_after_its_last_publish(site):
    assert_the_helper_is_reaped(site)


def test_the_exit_of_a_forked_process_leaves_the_helper_to_its_parent(site):
    run(site, f"{PUBLISH}\nimport os\nif os.fork():\n    os.wait()\npublish()")
    assert (site.counts().enqueued, site.log) == (3, "")


DAEMON = """
import os, time
if child := os.fork():
    print(child, flush=True)
    os._exit(0)
for number in 1, 2, int(sys.argv[2]):
    os.dup2(os.open(os.devnull, os.O_WRONLY), number)
time.sleep(600)
"""


def test_a_helper_that_outlives_its_parent_holds_none_of_its_pipes(site):
    env = os.environ | {"SHOP_FOLDER": str(site.folder), "TMPDIR": str(site.folder)}
    reader, writer = os.pipe()
    command = [sys.executable, "-c", f"import sys{PUBLISH}{DAEMON}", site.url, str(writer)]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "pass_fds": [writer]}
    with subprocess.Popen(command, env=env, **pipes) as parent, os.fdopen(reader, "rb") as other:
        os.close(writer)
        daemon = int(parent.stdout.readline())
        try:
            assert parent.communicate(timeout=PATIENCE_S / 3) == (b"", b"")
            assert other.read() == b""
            (helper,) = site.helpers
            assert [Path(f"/proc/{helper}/fd/2").readlink()] == [*site.folder.glob("ddq-*.log")]
        finally:
            os.kill(daemon, signal.SIGKILL)
    until(lambda: not site.helpers)
    assert not [*site.folder.glob("ddq-*")]


def test_the_helper_loads_no_module_of_the_application(site):
    (project := site.folder / "project").mkdir()
    for name in ("celery", "kombu", "ddq", "grpc", "google", "asyncio", "secrets", "dataclasses"):
        (project / f"{name}.py").write_text("raise SystemExit(__file__)")
    (agent := site.folder / "agent").mkdir()
    (agent / "sitecustomize.py").write_text("import sys; print('agent', file=sys.stderr)")
    shadow = f"sys.path.insert(0, {str(project)!r})\nconnection ="
    run(site, PUBLISH.replace("connection =", shadow), agent)
    assert (site.counts().enqueued, site.log) == (1, "agent\n")


def test_the_helper_finds_packages_that_have_no_metadata(site):
    installed = Path(grpc.__file__).parents[1]
    (bundle := site.folder / "bundle").mkdir()
    for each in installed.iterdir():
        if each.suffix != ".dist-info":
            (bundle / each.name).symlink_to(each)
    hide = f"sys.path[:] = [each for each in sys.path if each != {str(installed)!r}]"
    run(site, hide + PUBLISH, bundle)
    assert site.counts().enqueued == 1


def test_the_helper_starts_without_the_slow_imports(site):
    profile = "import os; os.environ['PYTHONPROFILEIMPORTTIME'] = '1'"
    run(site, profile + PUBLISH)
    loaded = {line.rpartition("| ")[2].strip() for line in site.log.splitlines()}
    assert {"grpc", "ddq.celery.helper.main"} <= loaded
    assert not loaded & {"celery", "kombu", "importlib.metadata", "importlib.resources"}
