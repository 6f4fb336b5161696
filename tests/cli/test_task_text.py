"""A task's text controls no terminal and forges no line, in logs and in the output of commands."""

import io
import json
import logging
import sys
from datetime import timedelta

import pytest

import ddq.app
from ddq.cli.work.exec_handler import CommandLog
from ddq.client import SyncClient
from tests.cli.conftest import TIMEOUT_S, spawn

FORGED = "ddq: delivered 99"
TEXT = f"\x1b[31m\x9b\x07ada\n{FORGED}\r{FORGED}\u2028{FORGED}"
MODULE = """
import logging, sys
from ddq.app import App
app = App({topic!r})
{setup}

@app.task
def send(to: str) -> None:
    raise ValueError(f"no such user: {{to}}")
"""


def assert_text(output):
    assert "ada" in output
    assert output.replace("\n", "").isprintable()
    assert not any(line.startswith(FORGED) for line in output.splitlines())


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["", "logging.basicConfig()"])
def test_the_log_of_an_app(live, topic, tmp_path, setup):
    (tmp_path / "mailer.py").write_text(MODULE.format(topic=topic, setup=setup))
    for call in ({"function": "send", "arguments": {"to": TEXT}}, {"function": TEXT}):
        live.ok("enqueue", topic, json.dumps({"arguments": {}} | call), "--max-attempts", "1")
    worker = spawn("work", "mailer:app", "--count", "2", cwd=tmp_path)
    log = worker.communicate(timeout=TIMEOUT_S)[1].decode()
    assert "in send" in log
    assert "cannot run" in log
    assert_text(log)


def noted():
    error = ValueError()
    error.add_note(f"ada\n{FORGED}")
    return error


def caused():
    error = ValueError()
    error.__cause__ = ValueError(TEXT)
    return error


@pytest.mark.parametrize("error", [noted(), caused(), ExceptionGroup("", [ValueError(TEXT)])])
def test_every_logger_of_the_worker_and_the_app_escapes_for_any_handler(error):
    names = [n for n in logging.root.manager.loggerDict if n.startswith(f"{ddq.app.__name__}.")]
    for logger in map(logging.getLogger, ["ddq.worker", *names]):
        logger.addHandler(handler := logging.StreamHandler(log := io.StringIO()))
        try:
            logger.error("%(key)s %(count)d", {"key": TEXT, "count": 1}, exc_info=error)
        finally:
            logger.removeHandler(handler)
        assert_text(log.getvalue())


def test_a_plain_traceback_is_left_to_the_formatter_of_the_application(caplog, monkeypatch):
    monkeypatch.setattr(logging.Formatter, "formatException", lambda *_: "its own form")
    logging.getLogger("ddq.worker").error("failed", exc_info=ValueError("plain"))
    assert caplog.records[0].exc_text == "its own form"


@pytest.mark.slow
def test_the_stderr_of_a_command(live, topic):
    live.ok("enqueue", topic, TEXT, "--max-attempts", "1")
    script = "import sys; sys.stderr.buffer.write(sys.stdin.buffer.read()); sys.exit(1)"
    assert_text(live.ok("work", topic, "--count", "1", "--", sys.executable, "-c", script).err)


def test_the_stderr_of_a_command_may_be_split_anywhere():
    log, data = CommandLog(), "ddq: a\r\n\tü\x9b ddq: b\nddq: c\r".encode()
    pieces = [log.safe(data[at : at + 1]) for at in range(len(data) + 1)]
    assert b"".join(pieces).decode() == "ddq (command): a\n\tü\\u009b ddq: b\nddq (command): c\n"


def test_the_output_of_commands(live, topic):
    name = f"ada\u202e\u2028{FORGED}"
    payload = json.dumps({"function": TEXT, "arguments": {TEXT: TEXT}})
    assert_text(live.ok("enqueue", topic, payload, "--id", name, "--key", name).out)
    with SyncClient(live.address) as client:
        (lease,) = client.retrieve(topic, wait=timedelta(seconds=30))
        client.nack(lease, error=TEXT, dead_letter=True)
    for command in (
        ("get", topic, name),
        ("get", topic, name, "--json", "--utf8"),
        ("dead", "list", topic, "--payloads"),
        ("cancel", topic, name),
        ("cancel", topic, "--key", name),
    ):
        ran = live(*command)
        assert_text(ran.out + ran.err)
