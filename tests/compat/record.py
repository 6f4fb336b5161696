"""Record what the code of a commit stores, for the tests that open it with today's code.

    python -m tests.compat.record COMMIT [PART...]

Run it without parts for each release, and commit the new folder in recorded/. Never change or
delete a recording: users may have such data. Beside each file, NAME.json.xz holds what the
commit's own code has read from it.
"""

import argparse
import asyncio
import json
import lzma
import re
import tarfile
import tempfile
from pathlib import Path

from tests.compat.nodes import Nodes, running
from tests.compat.recordings import OPENED, RECORDED, WRITTEN, extract, report_of
from tests.compat.version import CLI, unpack


class Recorder:
    def __init__(self, version, scratch):
        self.version, self.scratch = version, scratch
        sources = "".join(each.read_text() for each in version.root.glob("ddq/store/**/*.py"))
        (number,) = re.findall(r"^FORMAT\b.*= (\d+)", sources, re.MULTILINE)
        self.target = RECORDED / f"format{number}-{version.name}"
        self.target.mkdir(parents=True, exist_ok=True)

    def store(self):
        """Record the folder of `ddq dev`, and its backups."""
        old, data = self.version.at(WRITTEN), self.scratch / "store"
        with old.serving(data) as address:
            written = old.call("sample_store:write", address)
            self._back_up(old, data, "store")
        self._save_store(old, data, "store", written)

    def half_moved(self):
        """Record the store of format 1 after an interrupted migration."""
        (source,) = RECORDED.glob("format1-*/store.tar.xz")
        old = self.version.at(WRITTEN + (OPENED - WRITTEN) / 2)
        data = extract(source, self.scratch / "half-moved")
        with old.serving(data, "serve", "--store", f"embedded:{data}", "--no-scheduler"):
            old.call("half_moved:migrate_partly", f"unix://{data}/valkey.sock")
            self._back_up(old, data, "store-half-moved")
        self._save_store(old, data, "store-half-moved", report_of(source))

    def _back_up(self, old, data, name):
        url = f"unix://{data}/valkey.sock"
        if "backup" in old.run("help", "-c", CLI, "store", "--help"):
            old.run(
                "backup", "-c", CLI, "store", "backup", data.with_suffix(".zip"), "--store", url
            )
            self._save(f"{name}.backup.xz", data.with_suffix(".zip").read_bytes())
        if name == "store" and (script := old.root / "deploy/backup_topic.py").exists():
            old.run("script", script, "save", url, "sharded", data.with_suffix(".json"))
            self._save(f"{name}.topic-backup.xz", data.with_suffix(".json").read_bytes())

    def _save_store(self, old, data, name, written):
        self._save_folder(name, data)
        with old.serving(data) as address:
            self._report(name, written | {"content": old.call("sample_store:read", address)})

    def nodes(self):
        """Record the folders of three data nodes, as `ddq node` makes them by default."""
        asyncio.run(self._record_nodes("nodes", terms=True, flags=[]))

    def nodes_without_terms(self):
        """Record them with --no-terms, which only ddq 0.10 has."""
        asyncio.run(self._record_nodes("nodes-without-terms", terms=False, flags=["--no-terms"]))

    async def _record_nodes(self, name, terms, flags):
        old, folder = self.version.at(WRITTEN), self.scratch / name
        async with running(Nodes(old, folder, terms=terms, flags=flags)) as nodes:
            words = ["serve", "--store", nodes.store_url, "--data-nodes", nodes.data_nodes]
            with old.serving(folder, *words, "--no-scheduler") as address:
                old.call("sample_store:write_scheduled", address, "plain")
                content = old.call("sample_store:read", address)
            await nodes.wait_until_in_sync(60)
        self._save_folder(name, folder, [node.name for node in nodes.data])
        self._report(name, {"terms": terms, "flags": flags, "content": content})

    def calls(self):
        """Record the payloads and results of an App."""
        with self.version.serving(self.scratch / "calls") as address:
            calls, results = self.version.call("sample_app:run_calls", address)
        self._report("calls", calls)
        if results:
            self._report("results", results)

    def library_values(self):
        """Record the payloads for values of other libraries."""
        self._report("library-values", self.version.call("library_values:outcomes"))

    def outbox(self):
        """Record an outbox, and what the relay makes of it."""
        rows = self.version.at(WRITTEN).call("sample_app:write_outbox", self.scratch / "written")
        steps = self.version.at(OPENED).call("sample_app:relay_outbox", self.scratch / "read", rows)
        self._report("outbox", {"sql": rows, "steps": steps})

    def _report(self, name, value):
        self._save(f"{name}.json.xz", json.dumps(value, indent=1).encode())

    def _save(self, name, content):
        (self.target / name).write_bytes(lzma.compress(content))

    def _save_folder(self, name, folder, members=(".",)):
        with tarfile.open(self.target / f"{name}.tar.xz", "w:xz") as archive:
            for each in members:
                archive.add(folder / each, each, filter=without_logs)


def without_logs(member):
    return None if member.name.endswith(".log") else member


def main():
    usual = ["store", "nodes", "calls", "library_values", "outbox"]
    parser = argparse.ArgumentParser(description="Record what the code of a commit stores.")
    parser.add_argument("commit")
    parser.add_argument("parts", nargs="*", choices=[*usual, "half_moved", "nodes_without_terms"])
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ddq-record-") as folder:
        version = unpack(arguments.commit, Path(folder), "ddq", "deploy")
        recorder = Recorder(version, version.root)
        for part in arguments.parts or usual:
            getattr(recorder, part)()
            print(f"{recorder.target.name}: {part}")


if __name__ == "__main__":
    main()
