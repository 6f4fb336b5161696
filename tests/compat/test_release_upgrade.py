"""The changelog's upgrades that keep the format, and the ways back, under an old application."""

import pytest

from chaos.systems.ddq.previous_release import COMMITS
from ddq.client import Client
from ddq.errors import ResultDropped
from tests.compat.deployment import Deployment
from tests.compat.test_data_nodes import source
from tests.compat.test_format_upgrade import WAIT, assert_a_limit_holds
from tests.compat.upgrade_steps import read_steps
from tests.node.terms.site import PATIENCE_S, running

__all__ = ["source"]
pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


@pytest.mark.parametrize(
    ("commit", "release"), [(COMMITS["0.8.0"], "0.9.0"), (COMMITS["0.9.0"], "0.10.0")]
)
async def test_the_changelogs_steps_lead_to_this_release_and_back(source, tmp_path, release):
    replace, back = read_steps(release)
    async with running(tmp_path, kind=Deployment, source=source) as site:
        await site.start_application()
        await site.follow(replace, is_upgrade=True)
        assert site.upgraded == {"serve", "scheduler", *site.data}
        async with Client(site.api_address) as client:
            for name, result in (("kept", b"done"), ("dropped", bytes(100_000))):
                await client.enqueue("jobs", task_id=name)
                (lease,) = await client.retrieve("jobs", wait=WAIT)
                await client.ack(lease, result=result)

        await site.follow(back, is_upgrade=False)
        assert not site.upgraded
        async with Client(site.api_address) as client:
            assert await client.wait("jobs", "kept", timeout_s=PATIENCE_S) == b"done"
            with pytest.raises(ResultDropped):
                await client.wait("jobs", "dropped", timeout_s=PATIENCE_S)
            await assert_a_limit_holds(client)
        await site.assert_application_lost_nothing()
