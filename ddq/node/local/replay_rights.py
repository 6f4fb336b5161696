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


def with_replay_rights(text: str, *, can_revoke: bool = True) -> str:
    """Add the selector to the default user, if this configuration or aclfile defines that user.

    Args:
        can_revoke: False if ACL is disabled. Then only a user that is off gets the selector.
    """

    def extended(line: re.Match[str]) -> str:
        is_on = "on" in (word.strip("\"'") for word in line[1].lower().split())
        if is_on and not can_revoke:
            return line[0]
        return f"{line[1]} (~* resetchannels {_MARK} +@write +select)"

    return _DEFAULT_USER.sub(extended, text)


def revoking_rules(users: Iterable[bytes]) -> list[bytes]:
    """Return the rules for ACL SETUSER that remove the selector, given the reply to ACL LIST."""
    default = next(user for user in users if user.startswith(b"user default "))
    kept = (each for each in _SELECTOR.findall(default) if _MARK.encode() not in each)
    return [b"clearselectors", *kept]
