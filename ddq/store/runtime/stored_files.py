"""Tells what a server's data files hold, by loading them in a private server.

Only a server can read its files, because their encoding depends on its version and settings.
"""

from __future__ import annotations

import subprocess
import tempfile
import time
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ddq.store.schema.keys import TOPICS

NO_TOPICS = -1
_POLL_S = 0.02
# A replica expires no key, so it appends nothing to the log.
_SETTINGS = (
    "--port 0 --replicaof 127.0.0.1 0 --appendonly yes --appenddirname log --aof-load-truncated no"
)
_LAST_WRITE = f"""
local db, last = 0, {NO_TOPICS}
while redis.pcall('SELECT', db).ok do
  if redis.call('EXISTS', KEYS[1]) == 1 then last = math.max(last, 0) end
  for _, key in ipairs(redis.call('KEYS', 'ddq:control:*')) do
    last = math.max(last, tonumber(redis.pcall('HGET', key, 'mark_ms')) or 0)
  end
  db = db + 1
end
return last
"""


def last_write_ms(server: Path, path: Path) -> int | None:
    """Return the time of ddq's last write in a snapshot, a base file, or the log of a manifest.

    Returns:
        NO_TOPICS for the files of a new store. None if the files are damaged, or if the server
        needs the operator's settings to load them.
    """
    with tempfile.TemporaryDirectory(prefix="ddq-") as folder:
        name = "appendonly.aof"
        if path.suffix == ".manifest":
            name = path.stem
            Path(folder, "log").mkdir()
            for file in path.absolute().parent.iterdir():
                Path(folder, "log", file.name).symlink_to(file)
        else:
            # Without a manifest, a server takes this file as the base of its log.
            Path(folder, name).symlink_to(path.absolute())
        socket = f"{folder}/socket"
        places = ["--appendfilename", name, "--unixsocket", socket]
        command = [str(server), *_SETTINGS.split(), *places]
        with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
            try:
                return _ask(process, socket)
            finally:
                process.kill()


def _ask(process: subprocess.Popen[bytes], socket: str) -> int | None:
    retry = Retry(NoBackoff(), 0)
    with redis.Redis(unix_socket_path=socket, protocol=2, socket_timeout=None, retry=retry) as node:
        while process.poll() is None:
            try:
                return int(node.eval(_LAST_WRITE, 1, TOPICS))
            except redis.ConnectionError:  # Also while the server is loading.
                time.sleep(_POLL_S)
    return None
