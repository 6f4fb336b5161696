"""Names the cause of a dead task: its function, and its error without ids and numbers.

The summary of dead tasks and its filters use the same names, so a filter selects exactly the tasks
that were counted. This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from typing import NamedTuple

from ddq.client import Task
from ddq.diagnosis.error_lines import SEPARATOR, headline
from ddq.diagnosis.summaries import TEXT_MAX_CHARS, summarize

NONE = "(none)"
"""The function of a task that is not a call, and the error of a task that has none."""
VARIABLE = "<*>"
"""Stands for an id or a number in an error."""

_END_CHARS = 60

_PARTS = re.compile(
    r"""
    (?P<kept>
        (?:
            \b(?i:HTTP(?:/[\d.]+|\ ?Error)?|(?:http_?)?status|errno|signal|exit(?:ed\ with)?
                |(?:(?:status|error|exit|return|response|http)[-_]?)?code)
            (?:\ (?:is|was|of))?["' :=(\[]+-?\d{1,3}               # HTTP 503, "statusCode": 503
          | \b(?i:SQLSTATE|WinError|errno|error[-_ ]?code|ORA)["' :=(\[-]+\d\w{2,4}  # ORA-00060
          | (?<=Error:\ \()\d{4}(?=,)                              # OperationalError: (1213, ...
          | (?:
                ^ | (?<!KeyError)[:>|]\ \(? | \(
              | \b(?i:error|returned|responded|response|replied|answered|said|got|received|with
                    |failed|upstream|reply|E?SMTP|FTP|SIP)\ ['"\[]?
            )
            (?:4[0-25]\d|431|5[0-5]\d)(?!\ (?:m?s|bytes)\b)        # gateway returned 503
          | \b[45]\d\d(?=\ (?:from\b|[A-Z][a-z]))                  # 503 from the gateway
        )\b(?![-.]\w)
      | \b[A-Z]\w*(?:Error|Exception)\b                            # S3Error
    )
    | (?P<host>\bhttps?://[^\s/?\#]+)[^\s'")]*(?<!:)
    | (?P<email>\b[\w.+-]{1,64}@[\w-]+(?:\.[\w-]+)+)
    | (?P<word>(?:(?<!\w)-)?\w+(?:-\w+)*)
    """,
    re.ASCII | re.VERBOSE,
)
# A random id may happen to have no digit: hexadecimal, or as in cus_NffrFeUfNVIHib.
_ID = re.compile(r"\d|^[a-f-]{8,}$|^[A-F-]{8,}$|_(?=[a-z]*[A-Z])(?=[A-Z]*[a-z])[A-Za-z]{12,}$")
_VARIABLES = re.compile(r"<\*>(?:[-+:/., ]*<\*>)+")


class Cause(NamedTuple):
    """The group of a dead task. Both texts are one printable line."""

    function: str
    error: str


def cause_of(task: Task) -> Cause:
    """Return the cause of a dead task. Its function is known only if it has its payload."""
    function = copyable(summarize(task.payload or b"").function)
    return Cause(function or NONE, error_group(task.last_error))


def error_group(error: str) -> str:
    """Return the headline of an error, with VARIABLE instead of its ids and numbers."""
    text = _VARIABLES.sub(VARIABLE, _PARTS.sub(_constant_part, copyable(headline(error))))
    # The number of similar exceptions in a group makes no difference.
    text = SEPARATOR.join(dict.fromkeys(text.split(SEPARATOR)))
    if len(text) <= TEXT_MAX_CHARS:
        return text or NONE
    # The digest keeps errors apart that differ only in the omitted middle.
    middle = f"…{hashlib.sha256(text.encode()).hexdigest()[:8]}…"
    return text[: TEXT_MAX_CHARS - _END_CHARS - len(middle)] + middle + text[-_END_CHARS:]


def _constant_part(part: re.Match[str]) -> str:
    if part["host"]:
        scheme, _, host = part["host"].partition("://")
        rest = f"/{VARIABLE}" if part[0] != part["host"] else ""
        return f"{scheme}://{_PARTS.sub(_constant_part, host)}{rest}"
    return VARIABLE if part["email"] or _ID.search(part["word"] or "") else part[0]


def copyable(text: str) -> str:
    """Return a text that can be copied from a screen: printable, and with single spaces."""
    return "".join(char if char.isprintable() else "?" for char in " ".join(text.split()))


@dataclass(frozen=True, slots=True)
class Selection:
    """Selects the causes with one of the functions and one of the errors. Empty means any."""

    functions: tuple[str, ...] = ()
    errors: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        """Return whether any cause is excluded."""
        return bool(self.functions or self.errors)

    def __contains__(self, cause: Cause) -> bool:
        """Return whether a cause is selected."""
        return (not self.functions or cause.function in self.functions) and (
            not self.errors or cause.error in self.errors
        )
