"""An open store gets a password by the steps in docs/SECURITY.md."""

import contextlib

import pytest

from ddq.node.guard.link import LinkError, SocketLink
from tests.node.terms.site import running
from tests.node.terms.test_secured import NEW, Secured

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


class Open(Secured):
    login, password = ("default", NEW), None

    def _environment(self, _node):
        return {"DDQ_NODE_PASSWORD": self.password} if self.password else {}

    @property
    def store_url(self):
        return super().store_url.replace("://", f"://default:{NEW}@")


async def anonymous_ping(node):
    with contextlib.closing(await SocketLink.open(node.address, None, None, {})) as link:
        return await link.send(("PING",))


async def test_a_rolling_restart_protects_an_open_store(tmp_path):
    async with running(tmp_path, kind=Open) as site:
        login = ("auth-user", "default", "auth-pass", NEW)
        for sentinel in site.sentinels:
            await site.command(sentinel, "SENTINEL", "SET", "mymaster", *login)
        site.password = NEW
        for node in reversed(await site.roles()):
            assert await anonymous_ping(node) == [b"PONG"]
            await site.kill(node)
            await site.until_written()
            await site.restart(node)
            await site.assert_whole()
            with pytest.raises(LinkError) as caught:
                await anonymous_ping(node)
            assert caught.value.code == "NOAUTH"
