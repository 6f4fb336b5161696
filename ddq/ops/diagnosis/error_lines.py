"""Finds the lines of an error text that say why a task failed.

A line too many splits a group of dead tasks, but a line too few merges two groups, and deleting one
then deletes both. So a line is kept in case of doubt.
This module must not need the packages of the extra ``console``.
"""

from __future__ import annotations

import re
from itertools import takewhile

_LINES_MAX_COUNT = 3
SEPARATOR = " | "
_TRACEBACK = "Traceback (most recent call last):"
# As ddq.cli.work.exec_handler begins the error of a command.
_COMMAND = re.compile(
    r"(?!\w*(?:Error|Exception): )(?:.*?: )?(?:exit status \d+|killed by SIG\w+): "
)
# A stack frame of Python, of JavaScript or Java, of Ruby, or of Go.
_FRAME = re.compile(r"[\s|]+(?:File |at |from \S+:\d|\S+\.go:\d)")
# The first line of a stack trace, or the mark of its omitted beginning.
_TRACE_START = re.compile(r"\bTraceback\b|^goroutine \d|^\.\.\.$")
_LEVEL = re.compile(
    r"""(?:^|[\s\[])(?P<plain>TRACE|DEBUG|INFO|WARN|WARNING|ERROR|FATAL|CRITICAL)\b
      | \blevel"?[=:]\ ?"?(?P<field>\w+)""",
    re.VERBOSE,
)
_BOILERPLATE = re.compile(
    r"""Traceback\ \(most | During\ handling\ of | The\ above\ exception
      | Node\.js\ v\d | goroutine\ \d+\ \[ | note:\ run\ with | \W*$""",
    re.VERBOSE,
)
_FAILURE = re.compile(r"error|exception|panic|fatal|critical", re.IGNORECASE)


def headline(error: str) -> str:
    """Return an error as one line, without stack frames and without the log of a command."""
    text = error.strip()
    if command := _COMMAND.match(text):
        return command[0] + SEPARATOR.join(failure_lines(text[command.end() :]))
    first, *rest = text.split("\n")
    if rest and first.rstrip().endswith(_TRACEBACK):
        return first.replace(_TRACEBACK, SEPARATOR.join(failure_lines("\n".join(rest))))
    if rest and first.rstrip().endswith(":") and not _BOILERPLATE.match(rest[0]):
        first = f"{first.rstrip()} {rest.pop(0).strip()}"
    # Such as the fields of a ValidationError, or the exception that a DeadLetter was raised from.
    message = takewhile(lambda line: not (_FRAME.match(line) or _TRACE_START.search(line)), rest)
    details = [line for line in message if line[:1].isalnum()][:_LINES_MAX_COUNT]
    causes = [line for line in rest if line.lower().startswith("caused by")]
    return SEPARATOR.join(dict.fromkeys([first, *details, *causes, *sorted(_exceptions(rest))]))


def failure_lines(output: str) -> list[str]:
    """Return the last few lines of a command's stderr that describe its failure."""
    lines = output.splitlines()
    exceptions = _exceptions(lines)
    # Outside of a stack trace, an indented line is a detail, such as a field of a JSON reply.
    has_trace = any(map(_FRAME.match, lines))
    messages = [
        text
        for line in lines
        if (text := line.strip(" \t|")) in exceptions
        or not ((has_trace and line[:1].isspace()) or _BOILERPLATE.match(text) or _is_info(text))
    ]
    failures = [line for line in messages if line in exceptions or _FAILURE.search(line)]
    # After a crash the other lines are a log. Otherwise any of the last lines may hold the cause.
    last = messages[-1:] if has_trace and failures else messages[-_LINES_MAX_COUNT:]
    chosen = {*failures[-_LINES_MAX_COUNT:], *last}
    found = [line for line in dict.fromkeys(messages) if line in chosen]
    return found or output.strip().splitlines()[-1:]


def _exceptions(lines: list[str]) -> list[str]:
    """Return the line that ends each Python traceback, also inside an exception group."""
    found, frame_depth = [], 0
    for line in lines:
        text = line.lstrip(" |")
        depth = len(line) - len(text)
        if text.startswith("File "):
            frame_depth = depth
        elif text and depth < frame_depth:
            found.append(text.rstrip())
            frame_depth = 0
    return found


def _is_info(line: str) -> bool:
    """Return whether a line is a log record below the level of a warning."""
    level = _LEVEL.search(line)
    return bool(level and (level["plain"] or level["field"]).upper() in {"TRACE", "DEBUG", "INFO"})
