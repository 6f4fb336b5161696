"""Each recorded backup is restored whole, however long ago it was made.

A file named store.SERVER-backup.xz was saved from that server by the folder's commit, after a
restore of store.backup.xz. Its journals also have two consumer groups with pending entries.
"""

import asyncio
import lzma

from ddq.cli import main
from ddq.client import Client
from tests.compat.recordings import assert_same, each_recording, has_journal, report_of
from tests.compat.sample_store import DAY, HOUR, read
from tests.support.server import serving


@each_recording("*backup.xz")
async def test_a_backup_is_restored_whole(recording, store_server, tmp_path):
    content = report_of(recording)["content"]
    if "topic-backup" in recording.name:
        content = {name: each for name, each in content.items() if name.split()[1] == "sharded"}
    for name, topic in content.items():
        if name.startswith("topic "):
            del topic["uid"], topic["revision"]  # a restore assigns new ones
    file = tmp_path / "backup"
    file.write_bytes(lzma.decompress(recording.read_bytes()))

    # A scheduler would end the leases and the retention, which have run out.
    async with serving(store_server, scheduler=False) as server, Client(server.address) as client:
        command = ["store", "restore", str(file), "--store", store_server.url]
        assert await asyncio.to_thread(main, command) == 0
        found = await asyncio.to_thread(read, server.address, journal=has_journal(content))
        assert_same(found, content)
        if "redis" in recording.name:
            journals = store_server.sync.keys("ddq:journal:*")
            groups = [group for key in journals for group in store_server.sync.xinfo_groups(key)]
            assert len(groups) == 2 * len(journals) > 0
            assert all(group["pending"] for group in groups)

        for number in range(12):
            options = {"key": "new", "expire_after": DAY, "delay": HOUR}
            await client.enqueue("sharded", task_id=f"new {number}", **options)
        assert (await client.cancel_by_key("sharded", "new")).cancelled == 12
