"""An open store gets a password by the steps that its nodes' warning refers to."""

import pytest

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


async def test_a_rolling_restart_protects_an_open_store(tmp_path):
    async with running(tmp_path, kind=Open) as site:
        login = ("auth-user", "default", "auth-pass", NEW)
        for sentinel in site.sentinels:
            await site.command(sentinel, "SENTINEL", "SET", "mymaster", *login)
        site.password = NEW
        for node in reversed(await site.roles()):
            with site.template(node).open("a") as file:
                file.write("masteruser default\n")
            await site.kill(node)
            await site.until_written()
            await site.restart(node)
            await site.assert_whole()
            assert site.log(node).read_text().count("needs no password") == 1
