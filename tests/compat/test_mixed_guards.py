"""A store of 0.7.0 keeps its terms through an upgrade and a return, under traffic."""

from pathlib import Path

import pytest

from chaos.systems.ddq.previous_release import COMMITS
from tests.compat.deployment import Deployment, format_4
from tests.compat.test_data_nodes import source
from tests.node.terms.site import PATIENCE_S, running

__all__ = ["format_4", "source"]
pytestmark = [
    pytest.mark.parametrize("commit", [COMMITS["0.7.0"]]),
    pytest.mark.usefixtures("format_4"),
    pytest.mark.timeout(900),
]


async def test_old_and_new_guards_fail_over_side_by_side(source, tmp_path):
    async with running(tmp_path, kind=Deployment, source=source) as site:
        await site.start_application()
        store_id = (await site.stamp(site.data[0]))["store"]
        with site.writing():
            _, first, _ = await site.roles()
            await switch(site, first)
            await fail_over(site, to=first)

            _, second, last = await site.roles()
            await switch(site, second, "serve", "scheduler")
            await fail_over(site, to=last)
            await switch(site, last)
            assert site.upgraded == {"serve", "scheduler", *site.data}

            master, *replicas = await site.roles()
            await switch(site, "serve", "scheduler", *replicas, master)
            assert not site.upgraded
        await site.assert_whole()
        await site.assert_application_lost_nothing()
        assert (await site.stamp(master))["store"] == store_id


async def switch(site, *parts):
    """Restart each part in turn with the other release."""
    for part in parts:
        await site.switch_release(part)
        await assert_works_with_terms(site)


async def fail_over(site, to):
    """Kill the master, whose successor runs the other release. The survivors' guards differ too."""
    master, *replicas = await site.roles()
    (other,) = set(replicas) - {to}
    assert (master in site.upgraded) == (other in site.upgraded) != (to in site.upgraded)
    term = int((await site.stamp(master))["term"])
    await site.command(other, "CONFIG", "SET", "replica-priority", "0")
    await site.wait_until_in_sync(PATIENCE_S)
    await site.kill(master)
    assert await site.wait_for_master(master, PATIENCE_S) == to
    await site.until_written()
    assert int((await site.stamp(to))["term"]) > term
    await site.command(other, "CONFIG", "SET", "replica-priority", "100")
    await site.restart(master)
    await assert_works_with_terms(site)


async def assert_works_with_terms(site):
    await site.assert_whole()
    await site.until_saved()
    await site.application.until_working()
    for node in site.data:
        assert (await site.stamp(node))["enabled"] == "1"
        # Both releases can have the same version number.
        _, guard = site.helpers(node)
        assert runs_from(guard, site.source) == (node not in site.upgraded)


def runs_from(pid, source):
    return bytes(source) in Path(f"/proc/{pid}/cmdline").read_bytes()
