"""The runbooks that replace, add and remove hosts, and the cold start."""

import signal

import pytest

from tests.node.runbooks.site import Site, blocks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


async def lose(site: Site, count: int) -> list[str]:
    """Switch hosts off for good, among them the master's, and return them."""
    await site.until_settled()
    master = await site.master()
    hosts = sorted(site.hosts, key=lambda host: host != master)
    lost, site.hosts = hosts[:count], hosts[count:]
    await site.switch_off(*lost)
    await site.assert_writable()
    return lost


async def replace(site: Site, new_hosts: list[str]) -> None:
    serve, forget, check = blocks("Replace a host")
    lost = await lose(site, len(new_hosts))
    site.hosts += new_hosts
    await site.serve(serve)
    for host in new_hosts:
        await site.add(host, await site.master())
    await site.run(forget)
    said = await site.run(check)
    assert not any(host in said for host in lost)
    await site.assert_writable()


async def grow(site: Site, new_hosts: list[str]) -> None:
    serve, raise_quorum, raise_replicas, check = blocks("Grow from three to five nodes")
    old_hosts, site.hosts = site.hosts, [*site.hosts, *new_hosts]
    await site.serve(serve)
    await site.run(raise_quorum, OLD_HOSTS=" ".join(old_hosts))
    for host in new_hosts:
        await site.add(host, await site.master())
        await site.assert_writable()
    await site.until_settled()
    for host in old_hosts:
        await site.run(raise_replicas, host)
    await site.run(check)
    await site.serve(serve.replace(" --no-store-checks", ""))


async def cold_start_without_the_master(site: Site) -> None:
    status, elect, check = blocks("Cold start")
    late = await site.master()
    await site.until_settled()
    await site.switch_off(*site.hosts)
    for host in site.hosts:
        if host != late:
            await site.boot(host)
    await site.run(elect, NEWEST=await site.newest(status))
    await site.assert_writable()
    await site.boot(late)
    await site.run(check)


async def continue_with_three(site: Site) -> None:
    status, elect, check = blocks("Lose two of five hosts")
    lost = await lose(site, 2)
    master = await site.master()
    await site.switch_off("server", how=signal.SIGTERM)
    await site.switch_off(*site.hosts, how=signal.SIGTERM)
    for host in site.hosts:
        await site.add(host, master)
    newest = await site.newest(status)
    question = await site.run(elect.replace("--yes", "|| :"), NEWEST=newest)
    assert all(host in question.partition("can remove")[2] for host in lost), question
    await site.run(elect, NEWEST=newest)
    said = await site.run(check + status)
    assert not any(host in said for host in lost)
    await site.serve()


async def test_shrink_to_three_under_traffic_and_the_loss_of_a_leader(site: Site) -> None:
    remove, lower, check = blocks("Shrink from five to three nodes")
    site.hosts += site.spare[:2]
    await site.open()
    await site.until_settled()
    leader = await site.master()
    *others, first, second = (host for host in site.hosts if host != leader)
    site.hosts = [leader, *others]
    assert "is running" in await site.run(f"! {remove}", OLD_HOST=first)

    async def stop_and_remove(host: str) -> None:
        node = site.running[host].pop()
        node.signal(signal.SIGTERM)
        await node.wait()
        assert host not in await site.run(remove, OLD_HOST=host)

    async with site.traffic():
        await stop_and_remove(first)
        # Four nodes survive the loss of one. The leaving node must not be promoted.
        await site.run(f"valkey-cli -e -h {second} -p 7000 config set replica-priority 0")
        await site.switch_off(leader)
        await site.master()
        await site.boot(leader)
        await site.until_settled(also=[second])
        await stop_and_remove(second)
        for host in site.hosts:
            await site.run(lower, host)
        await site.switch_off(first, second)
        await site.run(blocks("Replace a host")[1] + check)
    await site.serve()
    await lose(site, 1)


async def test_replace_a_host_grow_to_five_and_start_cold(site: Site) -> None:
    await site.open()
    await replace(site, site.spare[:1])
    await grow(site, site.spare[1:3])
    await cold_start_without_the_master(site)


async def test_replace_two_of_five_hosts_and_then_continue_with_three(site: Site) -> None:
    site.hosts += site.spare[:2]
    await site.open()
    await replace(site, site.spare[2:4])
    await continue_with_three(site)
    # Two nodes are a majority only if the store has three members.
    await lose(site, 1)
