"""The embedded store: the Valkey server that a Python wheel carries, as a child process.

It listens on a Unix socket only, syncs its append-only file on every write, and never outlives
this process for long, not even when that is killed with SIGKILL.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import logging
import os
import signal
import socket
import sys
import tempfile
from pathlib import Path
from typing import IO

import redis.asyncio
import redis.exceptions
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

from ddq.base.child import launched, send_signal
from ddq.store.runtime.append_only import AllZerosError, trim_transaction, trim_zeros
from ddq.store.runtime.binary import StoreStartError, wheel_server
from ddq.store.runtime.privacy import is_shared

log = logging.getLogger(__name__)

SAY_AGAIN_S = 5.0
"""From one log line to the next while it loads its data."""
STOP_TIMEOUT_S = 4.0
LOCK_WAIT_S = 5.0
"""The time for the server of a killed ddq, and a fork that rewrites its log, to exit."""
_SOCKET_PATH_MAX_BYTES = 100


def socket_path_of(folder: Path) -> Path:
    """Return a data folder's socket; it is in a temporary folder if its path would be too long."""
    path = folder / "valkey.sock"
    if len(os.fsencode(path)) <= _SOCKET_PATH_MAX_BYTES:
        return path
    name = hashlib.sha256(os.fsencode(folder)).hexdigest()[:16]
    private = Path(tempfile.gettempdir()) / f"ddq-{os.getuid()}"
    if len(os.fsencode(private / f"{name}.sock")) > _SOCKET_PATH_MAX_BYTES:
        private = Path("/tmp") / private.name  # noqa: S108 - its owner and mode are checked
    private.mkdir(mode=0o700, exist_ok=True)
    if private.stat().st_uid != os.getuid() or private.stat().st_mode & 0o077:
        raise StoreStartError(
            f"{private}, the folder for the embedded store's socket, can be written by "
            "others; remove it, or use a data folder with a shorter path"
        )
    return private / f"{name}.sock"


class EmbeddedStore:
    """A Valkey server of this process's own.

    Args:
        folder: where its data is kept and found again; made if it does not exist.
        maxmemory_bytes: bound on its memory; 0 for none.
        sync_always: whether each write is synced before it is answered; tests that do not
            restart the store are faster without.
        ready_timeout_s: longest wait for it to load its data.
        server: another program than that of the wheel, for tests.
    """

    def __init__(
        self,
        folder: Path,
        *,
        maxmemory_bytes: int = 0,
        sync_always: bool = True,
        ready_timeout_s: float = 60.0,
        server: Path | None = None,
    ) -> None:
        if sys.platform == "win32":
            raise StoreStartError(
                "the embedded store needs Linux or macOS: run it in WSL or in ddq's container image"
            )
        self.folder = folder.absolute()
        self._server = server or wheel_server()
        self._maxmemory_bytes = maxmemory_bytes
        self._sync_always = sync_always
        self._ready_timeout_s = ready_timeout_s
        self._lock: IO[str] | None = None
        self._process: asyncio.subprocess.Process | None = None
        self.socket_path = socket_path_of(self.folder)

    @property
    def pid(self) -> int:
        """Return the process id of the server."""
        assert self._process is not None
        return self._process.pid

    async def start(self) -> None:
        """Start the server and wait until it has loaded its data.

        Raises:
            StoreStartError: the folder cannot be used, or the server did not come up.
        """
        lock = await self._take_folder()
        try:
            self.socket_path.unlink(missing_ok=True)
            log = (self.folder / "valkey.log").open("ab")
            command = [str(self._server), *self._options()]
            with log:
                self._process = await asyncio.create_subprocess_exec(
                    *launched(command, private=not is_shared(self.folder)),
                    stdin=asyncio.subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd=self.folder,
                    # The folder stays locked for as long as the server runs, even without ddq.
                    pass_fds=[lock.fileno()],
                )
            await self._wait_until_ready()
        except BaseException:
            await self.stop()
            raise

    async def _take_folder(self) -> IO[str]:
        """Lock the folder, repair the end of its log, and return the locked file."""
        try:
            self.folder.mkdir(0o700, parents=True, exist_ok=True)
            # Two servers on one append-only file would destroy it.
            self._lock = (self.folder / "lock").open("w")
            await self._wait_for_folder(self._lock)
            trim_zeros(self.folder, self._server)
            trim_transaction(self.folder)
        except AllZerosError as error:
            self._give_folder_free()
            raise StoreStartError(str(error)) from None
        except BlockingIOError:
            self._give_folder_free()
            other = await self._other_server()
            raise StoreStartError(
                f"the data folder {self.folder} is in use by another ddq{other}; "
                "stop that one, or choose another folder"
            ) from None
        except OSError as error:
            self._give_folder_free()
            raise StoreStartError(
                f"the data folder {self.folder} cannot be used: {error.strerror}"
            ) from None
        except asyncio.CancelledError:
            self._give_folder_free()
            raise
        return self._lock

    async def _wait_for_folder(self, lock: IO[str]) -> None:
        """Take the lock and wait until no server listens, or raise BlockingIOError."""
        import fcntl  # noqa: PLC0415 - Windows has none

        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + LOCK_WAIT_S
        while True:
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # A server holds no lock if the file was deleted.
                if not self._has_listener():
                    return
            if loop.time() >= deadline_s:
                raise BlockingIOError
            await asyncio.sleep(0.02)

    def _has_listener(self) -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            # EAGAIN: the listener's backlog is full.
            return probe.connect_ex(str(self.socket_path)) in {0, errno.EAGAIN}

    async def _other_server(self) -> str:
        """Return the words that name the folder's server in an error, if that server responds."""
        client = self._client()
        try:
            async with asyncio.timeout(1):
                pid = (await client.info("server"))["process_id"]
        except (OSError, redis.exceptions.RedisError):
            return ""
        finally:
            await client.aclose()
        return f" or its Valkey server (pid {pid})"

    def _client(self) -> redis.asyncio.Redis:
        return redis.asyncio.Redis(
            unix_socket_path=str(self.socket_path), retry=Retry(NoBackoff(), 0)
        )

    def _give_folder_free(self) -> None:
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def _options(self) -> list[str]:
        return [
            "--port",
            "0",
            "--unixsocket",
            str(self.socket_path),
            "--unixsocketperm",
            "700",
            "--dir",
            str(self.folder),
            "--save",
            "",
            "--appendonly",
            "yes",
            "--appendfsync",
            "always" if self._sync_always else "everysec",
            "--maxmemory",
            str(self._maxmemory_bytes),
            "--maxmemory-policy",
            "noeviction",
            "--databases",
            "16",
            "--daemonize",
            "no",
        ]

    async def _wait_until_ready(self) -> None:
        """Ask until it answers: a server that loads a large file has a socket but no answer."""
        assert self._process is not None
        exited = asyncio.ensure_future(self._process.wait())
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        say_s = began_s + SAY_AGAIN_S
        try:
            async with asyncio.timeout(self._ready_timeout_s):
                while not await self._answers():
                    # There is no event for the socket's appearance: check again, or stop at once
                    # when the process ends.
                    await asyncio.wait({exited}, timeout=0.02)
                    if exited.done():
                        raise StoreStartError(
                            f"the embedded store exited during startup: {self._log()}"
                        )
                    if loop.time() >= say_s:
                        say_s = loop.time() + SAY_AGAIN_S
                        left_s = began_s + self._ready_timeout_s - loop.time()
                        log.warning(
                            "waiting for the embedded store to load %(folder)s, for up to "
                            "%(left_s).0f s more: %(reason)s",
                            {"folder": self.folder, "left_s": left_s, "reason": self._log()},
                        )
        except TimeoutError:
            raise StoreStartError(
                f"the embedded store did not answer within {self._ready_timeout_s:g} s; if it "
                f"has a lot of data to load, raise --store-wait-ms: {self._log()}"
            ) from None
        finally:
            exited.cancel()

    async def _answers(self) -> bool:
        client = self._client()
        try:
            await client.ping()
        except (OSError, redis.exceptions.RedisError):
            return False
        finally:
            await client.aclose()
        return True

    def _log(self) -> str:
        path = self.folder / "valkey.log"
        with contextlib.suppress(OSError):
            lines = path.read_text(errors="replace").strip().splitlines()
            if lines:
                return f"{lines[-1].strip()} (see {path})"
        return f"see {path}"

    async def wait(self) -> int:
        """Wait until the server ends, which it does not do by itself; return its exit code."""
        assert self._process is not None
        return await self._process.wait()

    async def stop(self) -> None:
        """Stop the server, sync its data, and unlock the folder."""
        process, self._process = self._process, None
        try:
            if process is not None and process.returncode is None:
                send_signal(process, signal.SIGTERM)
                try:
                    async with asyncio.timeout(STOP_TIMEOUT_S):
                        await process.wait()
                except TimeoutError:
                    # Nothing is lost: every write was synced before it was answered.
                    send_signal(process, signal.SIGKILL)
                    await process.wait()
        finally:
            self.socket_path.unlink(missing_ok=True)
            self._give_folder_free()
