"""The names of topics, and the stored form of a message.

A payload has the form of a function call, so that the console and ``ddq list`` show the task's name
without decoding its body::

    {"function": "shop.mail", "arguments": {"id": "…", "args": "(7,)"}, "message": {…}}
"""

import hashlib
import json
import re
from typing import Any

SHOWN_MAX_CHARS = 100
PAYLOAD_MAX_BYTES = 1 << 20
_EXPIRED = "2000-01-01T00:00:00+00:00"


def digest(text: str) -> str:
    """Return a short hash."""
    return hashlib.sha256(text.encode(errors="backslashreplace")).hexdigest()[:24]


def topic_of(namespace: str, queue: str) -> str:
    """Return the topic of a queue. Names that begin with _ are left to the transport's topics."""
    plain = re.sub(r"^_|[^A-Za-z0-9._-]", "-", queue)[:64]
    return f"{namespace}.{queue if queue and plain == queue else f'{plain}-{digest(queue)}'}"


def key_of(task_id: object) -> str:
    """Return the key of a Celery task's messages. Their ids differ, since a retry is a new task."""
    text = str(task_id)
    return text if re.fullmatch(r"[!-~]{1,200}", text) else digest(text)


def envelope(message: dict[str, Any]) -> dict[str, Any]:
    """Return the content of the payload for a Kombu message."""
    headers = message["headers"]
    shown = {"id": "id", "args": "argsrepr", "kwargs": "kwargsrepr"}
    arguments = {
        name: str(headers[header])[:SHOWN_MAX_CHARS]
        for name, header in shown.items()
        if headers.get(header) not in (None, "()", "[]", "{}")
    }
    return {
        "function": str(headers.get("task") or "message"),
        "arguments": arguments,
        "message": message,
    }


def expired_copy(payload: bytes) -> bytes:
    """Return a message that no worker runs, but for which a worker records REVOKED."""
    content = json.loads(payload)
    headers = content["message"]["headers"]
    # The task may already be as large as a payload can be.
    headers |= {"eta": None, "expires": _EXPIRED}
    content["arguments"] = {"revoked": True}
    return json.dumps(content, separators=(",", ":")).encode()
