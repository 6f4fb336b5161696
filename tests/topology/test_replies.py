"""How the store's error replies are classified."""

from __future__ import annotations

from typing import Any

import pytest

from ddq.errors import (
    NotEnoughReplicas,
    StoreFull,
    StoreMalformed,
    StoreUnreachable,
    WriteOutcomeUnknown,
)
from ddq.store.reply_errors import error_code, is_blocked, parse_error
from ddq.store.schema.errors import store_error
from ddq.store.schema.scripts import default_scripts
from ddq.store.topology import is_lost_role


@pytest.mark.parametrize(
    ("text", "tells"),
    [
        ("READONLY You can't write against a read only replica.", True),
        ("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.", True),
        ("CLUSTERDOWN The cluster is down", True),
        ("CLUSTERDOWN Hash slot not served", True),
        ("UNBLOCKED force unblock from blocking operation, instance state changed", True),
        ("NOREPLICAS Not enough good replicas to write.", True),
        ("ERR WAIT cannot be used with replica instances.", True),
        ("NOSCRIPT No matching script.", False),
        ("OOM command not allowed when used memory > 'maxmemory'.", False),
        ("TRYAGAIN Multiple keys request during rehashing of slot", False),
        ("MOVED 105 10.0.0.1:6379", False),
        ("ERR unknown command", False),
    ],
)
def test_errors_of_a_deposed_node(text: str, tells: bool) -> None:
    parsed: Any = parse_error(text)
    assert is_lost_role(parsed) is tells


def test_a_reply_that_is_not_an_error_is_not_a_lost_role() -> None:
    for reply in (None, 1, b"READONLY", [b"READONLY"]):
        assert not is_lost_role(reply)


@pytest.mark.parametrize(
    "code", ["NOPERM", "OOM", "LOADING", "READONLY", "MASTERDOWN", "NOSCRIPT", "BUSYKEY", "ERR"]
)
def test_the_code_is_known_although_the_driver_removes_it(code):
    error = parse_error(f"{code} the key BUSY")
    assert error_code(error) == code
    # As an old redis-py raises it.
    assert error_code(type(error)(str(error))) == code


def test_a_command_is_blocked_by_a_rename_or_by_the_acl():
    assert is_blocked(parse_error("ERR unknown command 'CONFIG', with args beginning with: "))
    assert is_blocked(parse_error("NOPERM User ddq has no permissions to run the 'role' command"))
    assert not is_blocked(parse_error("WRONGTYPE unknown command"))
    assert not is_blocked(b"unknown command")


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("OOM command not allowed when used memory > 'maxmemory'.", StoreFull),
        ("NOREPLICAS Not enough good replicas to write.", NotEnoughReplicas),
        ("NOPERM User ddq has no permissions to run the 'evalsha' command", StoreUnreachable),
        ("NOPERM No permissions to access the 'ddq:control:{ROOM}' key", StoreUnreachable),
        ("MASTERDOWN Link with MASTER is down", StoreUnreachable),
        ("MISCONF Errors writing to the AOF file", StoreUnreachable),
        ("ERR ACL failure in script: No permissions to access a channel", WriteOutcomeUnknown),
        ("ERR ERR The user executing the script can't run this command", WriteOutcomeUnknown),
        ("ERR MALFORMED ddq:ready:{OOM} is a list, not a zset; script: ab", StoreMalformed),
        ("ERR user_script:7: bad topic 'ZOOM-NOREPLICAS-BUSY'", StoreMalformed),
        ("BUSYKEY Target key name already exists.", StoreMalformed),
    ],
)
def test_a_scripts_error_is_classified_by_its_code(text, kind):
    assert type(store_error(default_scripts()["get"], parse_error(text))) is kind
