"""Python writes and reads the JSON values that the Go and TypeScript libraries also test."""

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from ddq.app.arguments.payload import Codec
from tools.repo import ROOT

ROWS = json.loads((ROOT / "tests/conformance/json_values.json").read_bytes())
TYPES = {"text": str, "integer": int, "float": float, "boolean": bool, "bytes": bytes}


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row["name"])
def test_one_spelling_is_written_and_all_are_read(row: dict[str, Any]) -> None:
    if row["type"] == "time":
        value = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=row["value"])
    else:
        value = TYPES[row["type"]](row["value"])

    def function(x: object) -> None: ...

    function.__annotations__["x"] = type(value)
    codec = Codec("f", function)
    payloads = [f'{{"function":"f","arguments":{{"x":{text}}}}}'.encode() for text in row["json"]]
    assert codec.encode([value], {}).payload in payloads
    assert [codec.decode(payload) for payload in payloads] == [{"x": value}] * len(payloads)
