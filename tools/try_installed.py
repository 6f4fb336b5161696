"""Deliver one task with the ddq that is installed in this Python, to try a built wheel.

Usage: python try_installed.py [ADDRESS]. Without an address it starts `ddq dev`.
"""

import asyncio
import subprocess
import sys
import tempfile
from pathlib import Path

from ddq.client import Client
from ddq.worker import Job, Worker


async def deliver(address: str) -> None:
    payloads = []

    def handle(job: Job) -> None:
        payloads.append(job.payload)

    async with asyncio.timeout(90), Client(address) as client:
        await client.enqueue("installed", b"hello")
        await Worker(client, "installed", handle, max_jobs=1).run()
    assert payloads == [b"hello"], payloads
    print("delivered a task")


def main(address: str = "") -> None:
    if address:
        asyncio.run(deliver(address))
        return
    dev = [str(Path(sys.executable).with_name("ddq")), "dev", "--listen", "127.0.0.1:0", "--data"]
    with (
        tempfile.TemporaryDirectory() as data,
        subprocess.Popen([*dev, data], stdout=subprocess.PIPE, text=True) as server,
    ):
        try:
            assert server.stdout is not None
            line = next((each for each in server.stdout if each.split()[:1] == ["address"]), "")
            assert line, "ddq dev did not start"
            asyncio.run(deliver(line.split()[1]))
        finally:
            server.terminate()
            server.communicate()


if __name__ == "__main__":
    main(*sys.argv[1:])
