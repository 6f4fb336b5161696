"""The changelog's upgrade from 0.7.0 to results and key limits, under an application of 0.7.0."""

from datetime import timedelta

import pytest

from chaos.eventually import eventually
from chaos.systems.ddq.previous_release import COMMITS
from ddq.client import Client
from ddq.errors import UpgradeRequired
from tests.compat.deployment import Deployment, format_4
from tests.compat.test_data_nodes import source
from tests.compat.upgrade_steps import read_steps
from tests.node.terms.site import PATIENCE_S, running

__all__ = ["format_4", "source"]
pytestmark = [
    pytest.mark.parametrize("commit", [COMMITS["0.7.0"]]),
    pytest.mark.usefixtures("format_4"),
    pytest.mark.timeout(900),
]

WAIT = timedelta(seconds=30)


async def test_the_changelogs_steps_lead_back_until_the_format_is_raised(source, tmp_path):
    replace, raise_format, back = read_steps("0.8.0")
    async with running(tmp_path, kind=Deployment, source=source) as site:
        await site.start_application()
        await site.follow(replace, is_upgrade=True)
        assert site.upgraded == {"serve", "scheduler", *site.data}
        async with Client(site.api_address) as client:
            await client.enqueue("jobs", task_id="export")
            (lease,) = await client.retrieve("jobs", wait=WAIT)
            await client.ack(lease, result=b"done")
            with pytest.raises(UpgradeRequired):
                await client.enqueue("jobs", key="k", key_limit=1)

        await site.follow(back, is_upgrade=False)
        assert not site.upgraded

        await site.follow(replace + raise_format, is_upgrade=True)
        async with Client(site.api_address) as client:
            assert await client.wait("jobs", "export", timeout_s=PATIENCE_S) == b"done"
            await assert_a_limit_holds(client)
        await site.assert_application_lost_nothing()
        await assert_an_old_server_is_not_ready(site)


async def assert_a_limit_holds(client):
    for key in ("full", "full", "free"):
        await client.enqueue("jobs", key=key, key_limit=1)
    leases = [await client.retrieve("jobs", wait=WAIT) for _ in range(2)]
    assert {lease.task.key for (lease,) in leases} == {"full", "free"}


async def assert_an_old_server_is_not_ready(site):
    await site.switch_release("serve")
    log, words = (
        site.folder / "serve.log",
        "not ready until a check succeeds: the store has format 5",
    )
    await eventually(lambda: words in log.read_text(), PATIENCE_S, "the old server is ready")
