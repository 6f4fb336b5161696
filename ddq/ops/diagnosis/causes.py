"""Names the cause of a dead task: its function, and its error without ids and numbers.

Digits in a name stay, because a group is deleted as a whole: a group too many does less harm.
The summary of dead tasks and its filters use the same names, so a filter selects exactly the tasks
that were counted. This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from typing import NamedTuple

from ddq.base.visible import replace_hidden
from ddq.client import Task
from ddq.ops.diagnosis.error_lines import SEPARATOR, headline
from ddq.ops.diagnosis.summaries import TEXT_MAX_CHARS, summarize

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
      | \b(?i:version)["' :=]+\d+(?:\.\d+)*\b                      # version 2.1
      | (?P<quote>['"`])[A-Za-z][A-Za-z ]{0,30}[ .]\d\d?(?P=quote) # 'Address 2'
      | (?<=[\u00c0-\u052f])(?:_?\d{1,5})\b                        # größe2
    )
    | (?P<host>\b(?:\d+(?:\.\d+){3}|[\w-]{1,63}(?:\.[\w-]{1,63}){0,8}\.[a-z]{2,}|localhost|port))
      (?P<port>(?::|',\ |(?<=port)[\ =])[12]?\d{2,4})\b            # not a client's, which is higher
    | (?P<query>\?[\w.%\[\]-]+=[^\s'")]*(?<!:))
    | (?P<email>\b[\w.+-]{1,64}@[\w-]+(?:\.[\w-]+)+)
    | (?P<word>(?:(?<!\w)-)?\w+(?:-\w+)*)
    """,
    re.ASCII | re.VERBOSE,
)
_HEX_ID = re.compile(
    r"(?<![^_-])(?:[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}|[\da-f]{8,}|0x[\da-f]+)(?![^_-])",
    re.IGNORECASE,
)
# A number, a date or a time, with or without a unit; or a short commit id. Not 2fa or ed25519.
_NUMBER = re.compile(
    r"(?=-?\d)(?:[\d_-]++(?:[TZ]|[num]?s|[mhd]|(?i:[kmgt]i?b?|b)|st|nd|rd|th)?)+"
    r"|(?!ed25519)(?=\D*\d)[\da-f]{7}"
)
# The number in a name, as in utf-8 or line_2, is an id only if it is long or numbers a record.
_SERIAL = re.compile(
    r"(?i:(?P<record>order|user|customer|invoice|account|job|task|request|id)[-_])\d+\b|\d{6,}"
)
_LONG_PART = re.compile(r"[A-Za-z\d]{12,}")
_SYLLABLE = re.compile(r"[A-Z]?[a-z]+|[A-Z]+|\d+")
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
        return _PARTS.sub(_constant_part, part["host"]) + part["port"]
    if part["query"]:
        return f"?{VARIABLE}"
    if part["email"] or _NUMBER.fullmatch(part["word"] or ""):
        return VARIABLE
    if not part["word"]:
        return part[0]
    name = _LONG_PART.sub(_unless_random, _HEX_ID.sub(VARIABLE, part["word"]))
    return _SERIAL.sub(lambda serial: re.sub(r"\d+", VARIABLE, serial[0]), name)


def _unless_random(part: re.Match[str]) -> str:
    """Tell NffrFeUfNVIHib from ShippingAddress2: letters, case and digits change more often."""
    syllables = _SYLLABLE.findall(part[0])
    has_many_numbers = sum(map(str.isdigit, syllables)) >= 3
    is_choppy = 14 <= len(part[0]) <= 3 * len(syllables)
    return VARIABLE if has_many_numbers or is_choppy else part[0]


def copyable(text: str) -> str:
    """Return a text that can be copied from a screen: printable, and with single spaces."""
    return replace_hidden(" ".join(text.split()), lambda _: "?")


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
