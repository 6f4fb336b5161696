"""One task handed to a command: payload on stdin, the rest in the environment."""

from __future__ import annotations

import asyncio
import codecs
import contextlib
import io
import json
import os
import re
import signal
import sys
from collections.abc import AsyncIterator, Mapping, Sequence

from ddq.ops.diagnosis.error_lines import failure_lines
from ddq.worker import Job, Retry

STOP_TIMEOUT_S = 5.0
LINGER_S = 0.5
_POLL_S = 0.02
_TAIL_MAX_BYTES = 1_500
_CAUSE_MAX_BYTES = 400
_KEPT_MAX_BYTES = 32_768

_CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029]")
_OWN_LINE = "\nddq"
_FORGED = re.compile(f"(?<={_OWN_LINE}):")


def environment(job: Job) -> Mapping[bytes, bytes]:
    """The environment of a command: this process's, and the task in UTF-8 whatever the locale.

    Python would encode it for the locale, and fail an attempt for an id that the locale lacks.
    """
    due_time = job.due_time
    task = {
        "DDQ_TOPIC": job.topic,
        "DDQ_ID": job.id,
        "DDQ_ATTEMPT": str(job.attempt),
        "DDQ_RUN": str(job.lease.task.run),
        "DDQ_DUE_TIME": due_time.isoformat() if due_time is not None else "",
        "DDQ_HEADERS": json.dumps(dict(job.headers)),
        "DDQ_LAST_ERROR": job.last_error.replace("\0", " "),
    }
    return os.environb | {name.encode(): value.encode() for name, value in task.items()}


async def run_command(command: Sequence[str], job: Job, *, stdout: int | None) -> None:
    """Runs a command for a task and returns when it exits with 0.

    If it fails or is cancelled, its whole process group is stopped, since the task will run again.
    A command that succeeds may leave processes in the background.

    Args:
        stdout: where its output goes, as for subprocess.

    Raises:
        Retry: it exited with anything else; the reason holds the end of what it said on stderr.
    """
    async with _ending() as (stderr, end_fd):
        try:
            process = await _start(command, job, stdout=stdout, stderr=end_fd)
        finally:
            # Else the end never comes.
            os.close(end_fd)
        said = bytearray()
        try:
            async with asyncio.TaskGroup() as group:
                streams = [
                    group.create_task(_feed(process, job.payload)),
                    group.create_task(_pass_on(stderr, said)),
                ]
                status = await process.wait()
                # What it left running in the background may keep its stderr open for ever.
                await asyncio.wait(streams, timeout=LINGER_S)
                for stream in streams:
                    stream.cancel()
        except BaseException:
            await _stop(process)
            raise
        if status != 0:
            await _stop(process)
    if status != 0:
        words = _excerpt(bytes(said))
        how = f"exit status {status}" if status > 0 else f"killed by {signal.Signals(-status).name}"
        raise Retry(f"{command[0]}: {how}{': ' + words if words else ''}")


def _excerpt(stderr: bytes) -> str:
    """Return the end of a command's stderr, after the failure that a long trace has pushed out."""
    whole = stderr.decode(errors="replace").strip()
    if len(stderr) <= _TAIL_MAX_BYTES:
        return whole
    tail = stderr[-_TAIL_MAX_BYTES:].decode(errors="replace").rstrip()
    # A partial first line would differ between tasks that failed for the same reason.
    tail = tail.partition("\n")[2] or tail
    lost = [line for line in failure_lines(whole) if line not in tail]
    causes = [
        line.encode()[: _CAUSE_MAX_BYTES // len(lost)].decode(errors="ignore") for line in lost
    ]
    return "\n".join([*causes, "…", tail])


async def _start(
    command: Sequence[str], job: Job, *, stdout: int | None, stderr: int
) -> asyncio.subprocess.Process:
    """Start a command. If this call is cancelled, stop the command's whole group."""
    starting = asyncio.ensure_future(
        asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.PIPE,
            stdout=stdout,
            stderr=stderr,
            env=environment(job),
            # A group of its own: Ctrl-C is for the worker, which lets it finish, and at the
            # end the whole group is stopped, not only a shell that started something.
            process_group=0,
        )
    )
    try:
        # A cancelled start would kill the command alone, and leave its children running.
        return await asyncio.shield(starting)
    except asyncio.CancelledError:
        with contextlib.suppress(OSError):
            process = await starting
            assert process.stdin is not None
            process.stdin.close()
            await _stop(process)
        raise


@contextlib.asynccontextmanager
async def _ending() -> AsyncIterator[tuple[asyncio.StreamReader, int]]:
    """A pipe: a reader here, and a descriptor for the command, to be closed once it has it.

    Not asyncio's own: that one cannot be closed while something in the background still has the
    other end, and its process would count as running until then.
    """
    read_fd, write_fd = os.pipe()
    reader = asyncio.StreamReader()
    transport, _ = await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(read_fd, "rb")
    )
    try:
        yield reader, write_fd
    finally:
        transport.close()


async def _feed(process: asyncio.subprocess.Process, payload: bytes) -> None:
    assert process.stdin is not None
    # A command need not read its input to the end, or at all.
    with contextlib.suppress(BrokenPipeError, ConnectionResetError):
        process.stdin.write(payload)
        await process.stdin.drain()
    process.stdin.close()


async def _pass_on(stderr: asyncio.StreamReader, said: bytearray) -> None:
    """Copies the command's stderr to ours, and keeps the end of it in ``said``."""
    log = CommandLog()
    while True:
        chunk = await stderr.read(65_536)
        with contextlib.suppress(OSError):
            sys.stderr.buffer.write(log.safe(chunk))
            sys.stderr.buffer.flush()
        if not chunk:
            return
        said += chunk
        del said[:-_KEPT_MAX_BYTES]


async def _stop(process: asyncio.subprocess.Process) -> None:
    """End the command's whole group: SIGTERM, and SIGKILL after STOP_TIMEOUT_S.

    The command itself may have exited already, as a shell does while its child ignores the signal.
    """
    if not _signal_group(process.pid, signal.SIGTERM):
        await process.wait()
        return
    is_gone = False
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await process.wait()
                # There is no event for the exit of processes that are not children of this one.
                while _signal_group(process.pid, 0):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
                is_gone = True
    finally:
        # Kill the group even if a forced stop cancels this wait.
        if not is_gone:
            _signal_group(process.pid, signal.SIGKILL)
    await process.wait()


def _signal_group(group: int, number: int) -> bool:
    """Send a signal to a process group, and return whether any process got it."""
    try:
        os.killpg(group, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


class CommandLog:
    """Makes a command's stderr safe for the worker's log, since it may quote the task.

    It escapes control characters, and marks lines that start like ddq's own, chunk by chunk.
    """

    def __init__(self) -> None:
        utf8 = codecs.getincrementaldecoder("utf-8")(errors="backslashreplace")
        # A carriage return becomes a line break, so that it cannot overwrite a line.
        self._decoder = io.IncrementalNewlineDecoder(utf8, translate=True)
        self._recent = "\n"

    def safe(self, chunk: bytes) -> bytes:
        """Return what to write for the next chunk. An empty chunk ends the output."""
        text = self._decoder.decode(chunk, final=not chunk)
        before = self._recent
        self._recent = (before + text)[-len(_OWN_LINE) :]
        text = _FORGED.sub(" (command):", before + text)[len(before) :]
        return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text).encode()
