"""The deployments of deploy/compose: their parts fit each other and ddq, and have secrets."""

from __future__ import annotations

import re
import shutil
import ssl
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from ddq.access.entries import read_entries
from ddq.config import ENV_PREFIX, ProcessSettings, Settings, setting_names
from tools.repo import ROOT

FOLDER = ROOT / "deploy/compose"
DEPLOYMENTS = ("single", "sentinel", "cluster")


def services(name: str) -> dict[str, dict[str, Any]]:
    """The services of a file, without what they take from common.yaml."""
    found: dict[str, dict[str, Any]] = yaml.safe_load((FOLDER / f"{name}.yaml").read_text())[
        "services"
    ]
    return found


def variables(name: str) -> Iterator[str]:
    for service in services(name).values():
        yield from service.get("environment", {})


@pytest.mark.parametrize("name", [*DEPLOYMENTS, "common"])
def test_every_variable_of_ddq_is_a_setting(name: str) -> None:
    known = setting_names(Settings) | setting_names(ProcessSettings)
    given = {
        each.removeprefix(ENV_PREFIX).lower()
        for each in variables(name)
        if each.startswith(ENV_PREFIX)
    }
    assert given
    assert given <= known


def test_only_the_node_that_the_sentinels_name_may_be_the_first_master() -> None:
    found = services("sentinel")
    bootstrap = [
        name for name, one in found.items() if "DDQ_NODE_BOOTSTRAP" in one.get("environment", {})
    ]
    assert bootstrap == ["data1"]
    first = found["data1"]["networks"]["store"]["ipv4_address"]
    for n in (1, 2, 3):
        assert f"monitor mymaster {first} 7000 2" in found[f"sentinel{n}"]["command"][0]


def test_everything_knows_the_nodes_by_their_addresses() -> None:
    found = services("sentinel")
    server = found["server"]["environment"]
    for n in (1, 2, 3):
        data, sentinel = (
            found[f"{kind}{n}"]["networks"]["store"]["ipv4_address"]
            for kind in ("data", "sentinel")
        )
        own = found[f"data{n}"]["environment"]
        assert own["DDQ_NODE_ANNOUNCE"] == f"{data}:7000"
        assert f"{data}:7000" in server["DDQ_DATA_NODES"]
        assert own["DDQ_NODE_PEERS"] == server["DDQ_DATA_NODES"]
        assert f"{sentinel}:26379" in server["DDQ_STORE"]
        assert f"{sentinel}:26379" in own["DDQ_NODE_SENTINELS"]


def test_the_upgrade_script_names_every_service() -> None:
    loops = re.findall(
        r"^for [a-z]+ in (.*); do$", (FOLDER / "upgrade.sh").read_text(), re.MULTILINE
    )
    assert set(" ".join(loops).split()) == set(services("sentinel"))


@pytest.fixture
def prepared(tmp_path: Path) -> Path:
    """A folder like deploy/compose, after prepare.sh."""
    shutil.copy(FOLDER / "prepare.sh", tmp_path)
    prepare(tmp_path, "queue.example.org", "10.0.0.5", "2001:db8::5")
    return tmp_path


def prepare(folder: Path, *names: str) -> str:
    return subprocess.run(
        [folder / "prepare.sh", *names], check=True, capture_output=True, text=True
    ).stdout


def test_the_certificate_is_good_for_its_names(prepared: Path) -> None:
    secrets = prepared / "secrets"
    ssl.create_default_context(cafile=secrets / "ca.pem")
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(
        secrets / "server/tls.crt", secrets / "server/tls.key"
    )
    for check in (
        ("-verify_hostname", "queue.example.org"), ("-verify_hostname", "localhost"),
        ("-verify_hostname", "server"),
        ("-verify_ip", "10.0.0.5"), ("-verify_ip", "2001:db8::5"), ("-verify_ip", "127.0.0.1"),
    ):  # fmt: skip
        verify = ["openssl", "verify", "-purpose", "sslserver", "-CAfile", str(secrets / "ca.pem")]
        subprocess.run(
            [*verify, *check, secrets / "server/tls.crt"], check=True, capture_output=True
        )


def test_others_on_this_machine_cannot_read_the_secrets(prepared: Path) -> None:
    for name in ("secrets", "secrets/ca.key", ".env"):
        assert stat.S_IMODE((prepared / name).stat().st_mode) & 0o077 == 0, name
    # In a container ddq is another user, and sees this folder alone.
    for path in (prepared / "secrets/server").iterdir():
        assert path.stat().st_mode & 0o004, path
    assert re.fullmatch(r"DDQ_STORE_PASSWORD=[0-9a-f]{48}\n", (prepared / ".env").read_text())
    assert read_entries(prepared / "secrets/server/access.json") == []


def test_a_second_call_changes_nothing_and_renews_what_was_deleted(prepared: Path) -> None:
    def contents() -> dict[str, bytes]:
        return {str(path): path.read_bytes() for path in prepared.rglob("*") if path.is_file()}

    before = contents()
    assert prepare(prepared) == ""
    assert contents() == before
    certificate = prepared / "secrets/server/tls.crt"
    certificate.unlink()
    assert "made a certificate for DNS:localhost,DNS:server,IP:127.0.0.1" in prepare(prepared)
    changed = {name for name, content in contents().items() if before[name] != content}
    assert changed == {str(certificate), str(certificate.with_suffix(".key"))}


def test_a_renewed_certificate_keeps_its_names(prepared: Path) -> None:
    (prepared / "secrets/server/tls.crt").unlink()
    assert "DNS:queue.example.org,IP:10.0.0.5,IP:2001:db8::5, good for" in prepare(prepared)


def test_a_name_that_the_certificate_lacks_is_an_error(prepared: Path) -> None:
    assert prepare(prepared, "queue.example.org", "2001:db8::5") == ""
    for name in ("other.example.org", "10.0.0.6"):
        with pytest.raises(subprocess.CalledProcessError) as raised:
            prepare(prepared, name)
        assert f"is not for {name}; delete it and call this again" in raised.value.stderr
