"""An operator's settings reach the run; their addresses and secrets do not."""

import pytest

from chaos.cli.app import main
from chaos.clusters.resp import as_pairs
from chaos.faults import Mode
from chaos.plan.needs import Needs
from chaos.plan.plan import read_plan, save_plan
from chaos.plan.user_config import read_setup
from chaos.runner.deployment import open_deployment
from ddq.node.local.config import DEFAULTS

FILES = {
    "config": 'store = "redis://:SECRET@127.0.0.9:1"\ndurability = "all"\nfsync = "no"\n'
    "max_clock_skew_ms = 700\n",
    "store-config": f'{DEFAULTS}hz 17\n REQUIREPASS SECRET\n"replicaof" 127.0.0.9 1\ndir /SECRET\n',
    "sentinel-config": "sentinel monitor prod 127.0.0.9 1 3\nsentinel auth-pass prod SECRET\n"
    "sentinel failover-timeout prod 9000\n"
    "sentinel down-after-milliseconds prod 4000\nsentinel notification-script prod /SECRET\n",
}


def run(folder, files):
    for flag, text in files.items():
        (folder / flag).write_text(text)
    return main(["run", "api-killed", "--cluster=process", *(f"--{f}={folder / f}" for f in files)])


@pytest.fixture
def plan(tmp_path, monkeypatch):
    plans = []
    monkeypatch.setattr("chaos.cli.runs.run_all", lambda got, *_, **__: plans.extend(got) or [])
    assert run(tmp_path, FILES) == 0
    return plans[0]


def test_the_plan_has_the_settings_and_is_saved_without_secrets(plan, tmp_path):
    assert (plan.mode, plan.fsync, plan.down_after_ms) == (Mode.ALL, False, 4_000)
    assert (plan.bounds().takeover_ms, plan.bounds().clock_error_ms) == (11_000, 700)
    save_plan(saved := tmp_path / "schedule.json", plan, {}, [])
    assert read_plan(saved) == plan
    assert "SECRET" not in saved.read_text().upper()
    assert "127.0.0.9" not in saved.read_text()


@pytest.mark.slow
async def test_the_processes_run_with_the_settings(plan, tmp_path):
    async with open_deployment(plan, tmp_path / "run", Needs()) as deployment:
        cluster = deployment.cluster
        assert as_pairs(await cluster.command(cluster.data[2], "CONFIG", "GET", "hz"))["hz"] == "17"
        seen = as_pairs(
            await cluster.command(cluster.sentinels[0], "SENTINEL", "MASTER", "mymaster")
        )
        assert (seen["quorum"], seen["failover-timeout"]) == ("3", "9000")
        config = tmp_path / "run/ddq/ddq.toml"
        assert f"--config={config}" in deployment.system.apis[0].command
        assert "max_clock_skew_ms = 700" in config.read_text()


@pytest.mark.parametrize(
    ("flag", "text", "says"),
    [
        ("config", "fsnyc = true", "did you mean fsync"),
        ("store-config", "\ninclude more.conf", "line 2: replace `include`"),
        ("store-config", "appendfsync sometimes", "'appendfsync sometimes'"),
        ("sentinel-config", "sentinel failover-timeout a 5s", "line 1: expected"),
        ("sentinel-config", "sentinel parallel-syncs a 1\nsentinel parallel-syncs b 1", "second"),
        ("sentinel-config", DEFAULTS, "is not a Sentinel configuration"),
        ("sentinel-config", FILES["config"], "is not a Sentinel configuration"),
        (
            "sentinel-config",
            "# sentinel monitor a 127.0.0.9 1 2",
            "is not a Sentinel configuration",
        ),
        ("sentinel-config", "sentinel = true", "is not a Sentinel configuration"),
        ("store-config", FILES["sentinel-config"], "line 1: this is a Sentinel's setting"),
    ],
)
def test_a_bad_file_is_explained(*, flag, text, says, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run(tmp_path, {flag: text}) == 3
    assert says in "".join(capsys.readouterr())


def test_a_sentinel_file_saved_on_windows_is_read(tmp_path):
    path = tmp_path / "sentinel.conf"
    path.write_bytes(FILES["sentinel-config"].replace("\n", "\r\n").encode("utf-8-sig"))
    assert read_setup(None, None, path).sentinel["quorum"] == 3
