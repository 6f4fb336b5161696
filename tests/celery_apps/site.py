"""Runs an installed application with its servers: ddq, PostgreSQL, a cache and a mail server."""

import contextlib
import email
import email.policy
import json
import os
import signal
import socket
import subprocess
import time
from pathlib import Path

from chaos.clusters.postgres import find_pg_ctl, running_postgres
from ddq.base.child import launched
from ddq.client import SyncClient
from ddq.store.runtime.binary import find_server
from ddq.testing.embedded import running_server
from tests.bench.processes import free_port

PATIENCE_S = 300


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Site(contextlib.ExitStack):
    """``env`` has the variables of the application's processes, which inherit no others."""

    def __init__(self, packages, folder):
        super().__init__()
        self.packages, self.folder = packages, folder
        self.smtp_port, self._redis_port = free_port(), free_port()
        self.redis_url = f"redis://127.0.0.1:{self._redis_port}"
        self._running = []
        self.env = {
            "PATH": f"{packages}/bin:{os.defpath}",
            "HOME": str(folder),
            "LANG": "C.UTF-8",
            "C_FORCE_ROOT": "1",
            "PYTHONPATH": f"{Path(__file__).with_name('guard')}:{folder}",
            "SITE_FOLDER": str(folder),
            "SITE_PORTS": f"{self.smtp_port} {self._redis_port}",
        }

    def start_servers(self):
        """Start all but the mail server."""
        address = self.enter_context(running_server())
        self.client = self.enter_context(SyncClient(address))
        self.broker_url = f"ddq://{address}/site"
        self.postgres = self.enter_context(running_postgres())
        self.start(find_server(), "--bind", "127.0.0.1", "--port", self._redis_port, "--save", "")
        self.until(lambda: listens(self._redis_port))

    def start_mail_server(self):
        handler = "-c", "aiosmtpd.handlers.Mailbox", "mails"
        self.start("aiosmtpd", "--nosetuid", "--listen", f"127.0.0.1:{self.smtp_port}", *handler)
        self.until(lambda: listens(self.smtp_port))

    def _command(self, program, *words):
        return launched([str(self.packages / "bin" / program), *map(str, words)])

    def start(self, *command):
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen(
                self._command(*command), env=self.env, cwd=self.folder, stdout=log, stderr=log
            )
        self._running.append(process)
        self.callback(self.kill, process)
        return process

    def kill(self, process):
        if process in self._running:
            self._running.remove(process)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def stop(self, process):
        """Stop a worker as a deploy does."""
        process.terminate()
        assert process.wait(PATIENCE_S) == 0
        self.kill(process)

    def run(self, *command):
        """Return what a command prints, on both streams."""
        done = subprocess.run(
            self._command(*command),
            env=self.env,
            cwd=self.folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        print(done.stdout)
        assert done.returncode == 0, command
        return done.stdout

    def python(self, program):
        """Run a program, and return the value that it leaves in ``answer``, if any."""
        ending = "import json; json.dump(globals().get('answer'), open('answer', 'w'))"
        self.run("python", "-c", f"{program}\n{ending}")
        return json.loads(self.read("answer"))

    def psql(self, *words):
        self._postgres_tool("psql", "--no-psqlrc", "--set", "ON_ERROR_STOP=1", *words)

    def _postgres_tool(self, name, *words):
        command = [Path(find_pg_ctl()).resolve().with_name(name), *words]
        subprocess.run(
            command, env=self.postgres.environment, stdout=subprocess.DEVNULL, check=True
        )

    def migrate(self, *command):
        """Create the tables. That can take minutes, so a dump is kept with the packages."""
        dump = self.packages / "migrated.sql"
        if dump.exists():
            self.psql("--file", dump)
        else:
            self.run(*command)
            self._postgres_tool("pg_dump", "--file", dump.with_suffix(".new"))
            dump.with_suffix(".new").rename(dump)

    def until(self, condition):
        end_s = time.monotonic() + PATIENCE_S
        while not condition():
            assert all(each.poll() is None for each in self._running), "a process has ended"
            assert "Traceback" not in self.read("log"), "a task has failed"
            assert time.monotonic() < end_s, "the condition did not come true"
            time.sleep(0.5)

    def read(self, name):
        return (self.folder / name).read_text() if (self.folder / name).exists() else ""

    def counts(self, queue):
        return self.client.stats(f"site.{queue}").counts

    def mail_count(self):
        return len(list(self.folder.glob("mails/new/*")))

    def recipients(self, text):
        """Return the recipient of each mail that contains a text, in alphabetical order."""
        files = self.folder.glob("mails/new/*")
        mails = (
            email.message_from_bytes(f.read_bytes(), policy=email.policy.default) for f in files
        )
        bodies = ((mail["X-RcptTo"], mail.get_body(("html", "plain"))) for mail in mails)
        return sorted(recipient for recipient, body in bodies if text in body.get_content())
