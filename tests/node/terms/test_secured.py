"""Terms on stores with TLS, passwords, restricted users, renamed commands and fsync."""

import asyncio
import contextlib
import os
import re
import signal
import ssl
from pathlib import Path

import pytest

from chaos.clusters.resp import ReplyError
from ddq.config import Settings
from ddq.node.guard.link import LinkError, SocketLink
from ddq.node.guard.settings import obstacles
from ddq.node.local.config import DEFAULTS, Directives
from ddq.store.runtime.open import open_store
from ddq.store.topology import open_topology, parse_store_url
from tests.node.terms.site import PATIENCE_S, Site, running
from tests.support.certificates import authority
from tests.support.store import needs_waitaof
from tests.topology.test_permissions import documented
from tests.topology.test_real_tls import tls_server

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]
SECRET = "hunter2"
"""A part of every password."""
OLD, NEW = f"{SECRET}-old", f"{SECRET}-new"
HAS_WAITAOF = not needs_waitaof.args[0]


def decoded(reply):
    if isinstance(reply, Exception):
        raise ReplyError(str(reply))
    if isinstance(reply, list):
        return [decoded(each) for each in reply]
    return reply.decode() if isinstance(reply, bytes) else reply


class Secured(Site):
    context, renamed = None, ()

    async def send(self, node, *words, timeout_s=PATIENCE_S):
        renamed = {name: f"MY{name}" for name in self.renamed if node in self.data}
        transport, _ = await asyncio.get_running_loop().create_connection(
            asyncio.Protocol, node.ip, node.port, ssl=self.context
        )
        try:
            with contextlib.closing(SocketLink(transport, renamed)) as link:
                replies = await link.send(("AUTH", *self.login), words, timeout_s=timeout_s)
        except LinkError as error:
            raise ConnectionResetError(str(error)) from error
        return decoded(replies)[1]

    async def until(self, condition, timeout_s, otherwise, poll_s=0.2):
        """Poll less often, because each TLS handshake is costly."""
        await super().until(condition, timeout_s, otherwise, max(poll_s, 0.2))

    async def ddq(self, *words):
        status, said = await super().ddq(*words, f"--config={self.template(self.data[0])}")
        assert SECRET not in said
        return status, said

    async def lose_master(self):
        """Kill the master under traffic, and start it again once its successor confirms writes."""
        await self.until_sentinels_agree(PATIENCE_S)
        master, *_ = await self.roles()
        with self.writing():
            await self.kill(master)
            await self.wait_for_master(master, PATIENCE_S)
            await self.until_written()
        await self.restart(master)
        await self.assert_whole()
        assert self.store.pool.has_terms

    def assert_no_password_is_logged(self):
        for node in self.nodes:
            assert SECRET not in self.log(node).read_text()


class WithTls(Secured):
    """A store with client certificates, one password for everything, and renamed commands."""

    renamed = ("ACL", "CLIENT", "CONFIG", "FAILOVER", "REPLICAOF", "SLAVEOF")

    def __init__(self, folder):
        self.ca = authority().write(folder)
        self.cert, self.key = authority().issue("ddq").write(folder, "client")
        self.context = ssl.create_default_context(cafile=self.ca)
        self.context.load_cert_chain(self.cert, self.key)
        self.password_file = folder / "password"
        self.use(OLD)
        super().__init__(folder, server=Path(tls_server()), node_flags=["--sentinel-tls"])

    def use(self, password):
        self.login = ("default", password)
        self.password_file.write_text(password)

    def _environment(self, _node):
        return dict.fromkeys(["DDQ_NODE_PASSWORD", "DDQ_NODE_SENTINEL_PASSWORD"], self.login[1])

    @property
    def store_url(self):
        return (
            f"{super().store_url.replace('://', 's://')}?ca_file={self.ca}&cert_file={self.cert}"
            f"&key_file={self.key}&password_file={self.password_file}"
            f"&sentinel_password_file={self.password_file}"
        )

    def write_config(self, node, lines):
        cert, key = authority().issue(node.ip).write(self.folder, node.name)
        more = ["port 0", f"tls-port {node.port}", "tls-replication yes", "tls-auth-clients yes"]
        more += [f"tls-cert-file {cert}", f"tls-key-file {key}", f"tls-ca-cert-file {self.ca}"]
        rename = "rename-command"
        if node in self.sentinels:
            more += [f"requirepass {OLD}", f"sentinel auth-pass mymaster {OLD}"]
            rename = "sentinel rename-command mymaster"
        more += [f"{rename} {name} MY{name}" for name in self.renamed]
        super().write_config(node, [*lines, *more])


class WithUsers(Secured):
    """A store without a default user, whose servers have the documented permissions and fsync."""

    login = ("admin", f"{SECRET}-admin")

    def __init__(self, folder, without_guard_user=(), **options):
        super().__init__(folder, appendfsync="always", **options)
        self.without_guard_user = set(without_guard_user)
        settings = Settings(data_nodes=self.data_nodes, fsync=HAS_WAITAOF)
        self.store = open_store(open_topology(parse_store_url(self.store_url)), settings)

    def _environment(self, node):
        names = ["DDQ_NODE_GUARD_USERNAME", "DDQ_NODE_GUARD_PASSWORD"]
        return dict.fromkeys(names, "") if node.name in self.without_guard_user else {}

    @property
    def store_url(self):
        url = super().store_url.replace("://", f"://ddq:{SECRET}-ddq@")
        return f"{url}?sentinel_username=ddq&sentinel_password={SECRET}-ddq"

    def write_config(self, node, lines):
        rules = documented()[node in self.sentinels]
        users = {
            "admin": "~* &* +@all",
            "ddq": " ".join(rule for rule in rules if HAS_WAITAOF or rule != "+waitaof"),
        }
        if node in self.data:
            users |= {"guard": "~ddq:* +@all", "copier": "+psync +replconf +ping"}
            more = ["masteruser copier", f"masterauth {SECRET}-copier"]
        else:
            more = [
                f"sentinel {setting.format(part)} {value}"
                for setting in ("auth-{} mymaster", "sentinel-{}")
                for part, value in zip(("user", "pass"), self.login, strict=True)
            ]
        file = self.folder / f"{node.name}.acl"
        named = (f"user {name} on >{SECRET}-{name} {rules}" for name, rules in users.items())
        file.write_text("\n".join(["user default off", *named, ""]))
        super().write_config(node, [*lines, *more, f"aclfile {file}"])


@pytest.fixture
def _logins(monkeypatch):
    for role, user in {"GUARD": "guard", "SENTINEL": "admin"}.items():
        monkeypatch.setenv(f"DDQ_NODE_{role}_USERNAME", user)
        monkeypatch.setenv(f"DDQ_NODE_{role}_PASSWORD", f"{SECRET}-{user}")


async def change_password(site):
    """Follow "Change the password" of docs/RUNBOOKS.md."""
    hosts = list(zip(site.data, site.sentinels, strict=True))
    for node in site.nodes:
        await site.command(node, "ACL", "SETUSER", "default", f">{NEW}")
    for node, sentinel in hosts:
        await site.command(node, "CONFIG", "SET", "masterauth", NEW)
        await site.command(sentinel, "SENTINEL", "CONFIG", "SET", "sentinel-pass", NEW)
        await site.command(sentinel, "SENTINEL", "SET", "mymaster", "auth-pass", NEW)
    site.use(NEW)
    # This command stands in for the restart of the servers.
    flags = ["--sentinel-tls", f"--password={NEW}", f"--sentinel-password={NEW}"]
    assert "confirms writes" in (await site.ddq("terms", "status", *flags))[1]
    for node, sentinel in hosts:
        await site.command(node, "CONFIG", "SET", "requirepass", NEW)
        await site.command(sentinel, "ACL", "SETUSER", "default", f"<{OLD}")
        await site.command(sentinel, "SENTINEL", "FLUSHCONFIG")


@pytest.mark.parametrize("name", ["EXEC", "MULTI"])
def test_a_command_of_the_replication_stream_must_keep_its_name(name):
    directives = Directives(f"{DEFAULTS}rename-command {name} OTHER")
    assert obstacles(directives) == [f"remove `rename-command {name}`"]


@pytest.mark.skipif(tls_server() is None, reason="no server with TLS is on the PATH")
async def test_tls_renamed_commands_and_guards_that_restart_after_a_new_password(tmp_path):
    async with running(tmp_path, kind=WithTls) as site:
        await change_password(site)
        for node in site.data:
            os.kill(site.helpers(node)[1], signal.SIGKILL)

        async def guards_are_back():
            clients = await site.command(site.data[0], "CLIENT", "LIST")
            return clients.count("name=ddq-guard/") == len(site.data)

        for node in site.data:
            await site.until_it_says(node, "and is restarted", PATIENCE_S)
        await site.until(guards_are_back, PATIENCE_S, "the guards cannot log in", 0.2)
        await site.lose_master()
        site.assert_no_password_is_logged()


@pytest.mark.usefixtures("_logins")
async def test_restricted_users_and_fsync_with_a_reloaded_and_a_saved_acl_file(tmp_path):
    async with running(tmp_path, kind=WithUsers) as site:
        leader, *_ = await site.roles()
        with contextlib.suppress(ConnectionError):
            await site.send(leader, "ACL", "LOAD")
        await site.assert_whole()
        assert await site.command(leader, "ACL", "DRYRUN", "copier", "PSYNC", "?", "-1") != "OK"
        leader, *_ = await site.roles()
        await site.command(leader, "ACL", "SAVE")
        (saved,) = re.findall(r"ddq-term-\d+", (tmp_path / f"{leader.name}.acl").read_text())
        await site.lose_master()
        assert saved not in await site.command(leader, "ACL", "USERS")
        for node in site.nodes:
            denied = await site.command(node, "ACL", "LOG", "128")
            objects = {e[e.index("object") + 1] for e in denied if {"ddq", "guard"} & set(e)}
            # redis-py ignores the error of CLIENT SETINFO.
            assert objects <= {"client|setinfo"}
        site.assert_no_password_is_logged()


@pytest.mark.usefixtures("_logins")
async def test_a_guard_that_cannot_log_in_says_what_to_change(tmp_path):
    async with running(tmp_path, kind=WithUsers) as site:
        _, node, _ = await site.roles()
        site.without_guard_user.add(node.name)
        await site.kill(node)
        await site.restart(node)
        advice = "give --guard-username and DDQ_NODE_GUARD_PASSWORD"
        await site.until_it_says(node, advice, PATIENCE_S)
        site.without_guard_user.clear()
        await site.kill(node)
        await site.restart(node)
        await site.assert_whole()
        site.assert_no_password_is_logged()
