"""Errors that differ only in ids and numbers are one group."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ddq.cli.work import exec_handler
from ddq.config import LIMITS
from ddq.ops.diagnosis.causes import copyable, error_group
from ddq.worker import DeadLetter, Retry
from ddq.worker.execution import error_report


@pytest.mark.parametrize(
    ("error", "group"),
    [
        ("", "(none)"),
        ("ValueError: order 17\nTraceback (most recent call last):\n  x", "ValueError: order <*>"),
        ("S3Error: no 0b9e6c1e-5f0a-4c57-9d0e-1f3c2a7b8d90", "S3Error: no <*>"),
        ("no commit deadbeef, user_id=-4", "no commit <*>, user_id=<*>"),
        ("no customer cus_NffrFeUfNVIHib", "no customer cus_<*>"),
        ("KeyError: 'email'", "KeyError: 'email'"),
        ("KeyError: 'user-7'", "KeyError: 'user-<*>'"),
        ("ids [1, 2, 3] at 2026-01-02T03:04:05.6Z", "ids [<*>] at <*>"),
        ("bounced: ada.l+x@example.org", "bounced: <*>"),
        ("HTTP 503 from https://api.example.org/u/ada?x=y", "HTTP 503 from https://api.example.org/u/ada?<*>"),
        ("[Errno 111] to 10.0.0.7:5432 after 1.5s", "[Errno 111] to <*>:5432 after <*>"),
        ("bad code 123456", "bad code <*>"),
        ("订单17不存在", "订单<*>不存在"),
        ("the lease of attempt 5 expired", "the lease of attempt <*> expired"),
        ("expired; last failure: Timeout: 30 s", "expired; last failure: Timeout: <*> s"),
        (
            "python: exit status 1: Traceback (most recent call last):\n  File x\nOSError: full",
            "python: exit status 1: OSError: full",
        ),
        ("\n a\t\x1b b ", "a ? b"),
        ("KeyError: 410", "KeyError: <*>"),
        ("order 410 timed out: 503 ms", "order <*> timed out: <*> ms"),
    ],
)  # fmt: skip
def test_the_group_of_an_error(error, group):
    assert error_group(error) == group


@pytest.mark.parametrize(
    "name",
    [
        "address_line2", "address_line_2", "oauth2_token", "sha256", "sha-512", "utf-8", "2fa",
        "us-east-1", "ed25519", "int64", "E11000", "TS2304", "sha256WithRSAEncryption", "größe2",
        "missing_ShippingAddress", "report_2024.csv", "Address 2", "version 2", "port=5432",
        "db1.example.org:6379", "https://example.org/v2/refunds",
    ],
)  # fmt: skip
def test_a_name_keeps_its_digits(name):
    assert error_group(f"KeyError: '{name}'") == f"KeyError: '{name}'"


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("order-7", "order-1234"),
        ("INV20260001", "INV20260002"),
        ("ch_3MmlLrLkdIwHu7ix0snN0B15", "ch_1NirD82eZvKYlo2CIvbtLWuY"),
        ("01ARZ3NDEKTSV4RRFFQ69G5FAV", "01HF7YAT00W6K8XGJ2ZB3M9QCD"),
        ("req-0b9e6c1e-5f0a-4c57-9d0e-1f3c2a7b8d90", "req-abcdefab-1111-4c57-beef-1f3c2a7b8d91"),
        ("object at 0x7f3a2c", "object at 0x7f11aa"),
        ("commit 94c2b78", "commit e4b8125"),
        ("took 1h5m, 30MiB", "took 20ms, 1GB"),
        ("tcp 10.0.0.1:53422->10.0.0.7:5432", "tcp 10.0.0.2:41000->10.0.0.7:5432"),
        ("https://example.org/orders/17?sig=abc", "https://example.org/orders/4?sig=xyz"),
    ],
)
def test_ids_make_no_groups(first, second):
    assert error_group(f"failed for {first}") == error_group(f"failed for {second}")


@pytest.mark.parametrize("wrapper", [DeadLetter, RuntimeError])
def test_an_exception_is_grouped_by_the_one_that_caused_it(wrapper):
    def group(cause):
        try:
            try:
                raise cause
            except OSError as error:
                raise wrapper("the payment failed") from error
        except wrapper as error:
            return error_group(error_report(error))

    assert group(OSError("disk 1")) == group(OSError("disk 2")) != group(TimeoutError("bank"))


@pytest.mark.slow
@given(st.text())
def test_a_group_survives_being_copied_into_a_filter(error):
    group = error_group(error)
    assert group
    assert copyable(group) == group


@pytest.mark.parametrize(
    "error",
    [
        "HTTPError: %d",
        "HTTP/1.1 %d",
        "ApiError(status_code=%d)",
        '{"statusCode": %d}',
        "curl: (22) The requested URL returned error: %d",
        "RuntimeError: the webhook answered %d",
        "POST https://example.org/hook: %d",
        "ClientError: An error occurred (%d)",
        "<Response [%d]>",
        "unexpected %d from the gateway",
        "OperationalError: (1%d, '')",
        "SQLSTATE 23%d",
        "RuntimeError: SMTP %d",
        "FTP reply %d",
    ],
)
def test_status_codes_are_not_merged(error):
    assert all(str(code) in error_group(error % code) for code in (410, 503))


FRAME = '  File "a.py", line 1, in f\n    raise Error(x)\n'
TRACE = f"Traceback (most recent call last):\n{FRAME}"
FAILURES = [(why, who) for why in ("gone", "busy") for who in ("ada", "grace")]


@pytest.mark.parametrize(
    "error",
    [
        "TypeError: fetch failed\ncaused by Error: {why}\n    at {who}",
        "ValidationError: 1 validation error for Order\n{why}\n  Field required [input={who}]",
        "ApiError: the server replied:\n  {why}",
        "x" * 200 + " {why} " + "x" * 200,
        'ExceptionGroup: two\n    |   File "a.py", line 1\n    |     {who}()\n    | Oops: {why}',
    ],
)
def test_a_cause_after_the_beginning_makes_the_group(error):
    groups = [error_group(error.format(why=why, who=who)) for why, who in FAILURES]
    assert groups[0] == groups[1] != groups[2] == groups[3]
    assert len(groups[0]) <= 160


STDERR = {
    "python": "mail to {who}\n" + TRACE + "Oops: {why}\n",
    "long python": "mail to {who}\n" + TRACE + FRAME * 99 + "Oops: {why}\nINFO closed {who}\n",
    "node": "mail to {who}\nError: {why}\n    at f (a.js:1:2)\n\nNode.js v22.1.0\n",
    "go": "mail to {who}\npanic: {why}\n\ngoroutine 1 [running]:\nmain.main()\n\t/a.go:5 +0x1\n",
    "long java": "java.io.IOException: {why}\n" + "\tat a.B.{who}(B.java:1)\n" * 200,
    "shell": "[INFO] mail to {who}\nthe host is {why}\nerror: giving up\n",
    "json": 'level=info to={who}\n{{\n  "reason": "{why}"\n}}\n',
}


@pytest.mark.parametrize("program", STDERR)
async def test_a_command_is_grouped_by_its_failure_and_not_by_its_log(program, monkeypatch):
    monkeypatch.setattr(exec_handler, "environment", lambda _: None)
    groups = []
    for why, who in FAILURES:
        job = SimpleNamespace(payload=STDERR[program].format(why=why, who=who).encode())
        with pytest.raises(Retry) as raised:
            await exec_handler.run_command(["sh", "-c", "cat >&2; exit 1"], job, stdout=None)
        assert len(str(raised.value).encode()) <= LIMITS.error_max_bytes
        groups.append(error_group(str(raised.value)))
    assert groups[0] == groups[1] != groups[2] == groups[3]
