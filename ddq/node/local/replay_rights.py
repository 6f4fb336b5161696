"""Lets a server's default user write while the server loads its append-only file.

Many servers replay each transaction with that user's permissions, and skip the writes that the user
may not make. Every script of ddq is logged as a transaction, so `user default off` would lose the
tasks at the next start. An ACL *selector* adds the permissions and leaves the user's rules alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

_MARK = "&ddq-log-replay"
"""An unused channel, which tells this selector from the operator's selectors."""
_DEFAULT_USER = re.compile(
    r"""^([ \t]*["']?(?i:user)["']?[ \t]+["']?default["']?(?:[ \t].*?)??)[ \t\r]*$""", re.MULTILINE
)
_SELECTOR = re.compile(rb"(?<= )\(.*?\)(?= \(|$)")


def with_replay_rights(text: str) -> str:
    """Add the selector to the default user, if this configuration or aclfile defines that user."""
    return _DEFAULT_USER.sub(rf"\1 (~* resetchannels {_MARK} +@write +select)", text)


def revoking_rules(users: Iterable[bytes]) -> list[bytes]:
    """Return the rules for ACL SETUSER that remove the selector, given the reply to ACL LIST."""
    default = next(user for user in users if user.startswith(b"user default "))
    kept = (each for each in _SELECTOR.findall(default) if _MARK.encode() not in each)
    return [b"clearselectors", *kept]
