"""Open an issue about a run that failed, or add to the one that is open already.

For scheduled runs. Failures of several nights are comments on one issue, which are more likely to
be read than thirty issues. Standard library and `gh` only: the job that calls this must work when
the others did not.
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path

FINDINGS_MAX_BYTES = 50_000
"""GitHub rejects an issue or a comment of more than 65,536 characters."""


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="report-failure", description=__doc__)
    parser.add_argument("--title", required=True, help="the issue's title, the same every night")
    parser.add_argument("--seed", default="", help="what to run again with")
    parser.add_argument("--again", default="make nightly", help="the command that takes the seed")
    parser.add_argument(
        "--commands", help="a relative glob of files with one command per line; replaces --again"
    )
    parser.add_argument("--findings", help="a relative glob of Markdown files that say what broke")
    parser.add_argument("--jobs", action="store_true", help="list the failed jobs and their steps")
    options = parser.parse_args(arguments)
    parts = (
        body(dict(os.environ), "" if options.commands else options.seed, options.again),
        options.jobs and failed_jobs(),
        options.findings and saved_findings(options.findings),
        options.commands and saved_commands(options.commands),
    )
    # An argument of a command cannot contain a NUL.
    text = "\n\n".join(filter(None, parts)).replace("\0", "\\0")
    add_to_summary(f"## {options.title}\n\n{text}")
    try:
        number = open_issue(options.title)
        if number is None:
            gh("issue", "create", "--title", options.title, "--body", text)
        else:
            gh("issue", "comment", str(number), "--body", text)
    except (subprocess.CalledProcessError, FileNotFoundError) as error:
        # The failure itself must not get lost with the report of it.
        print(f"report-failure: gh failed ({error}); what it should have said:\n{text}")
        return 1
    print(f"report-failure: {'opened an issue' if number is None else f'added to issue {number}'}")
    return 0


def body(environment: dict[str, str], seed: str, again: str = "make nightly") -> str:
    run = "{GITHUB_SERVER_URL}/{GITHUB_REPOSITORY}/actions/runs/{GITHUB_RUN_ID}"
    lines = [
        f"Run: {run.format_map(_Blank(environment))}",
        f"Commit: {environment.get('GITHUB_SHA', 'unknown')}",
    ]
    if seed:
        lines.append(f"Again, on that commit: `{again} SEED={seed}`")
    return "\n".join(lines)


def saved_commands(pattern: str) -> str:
    """Return a Markdown list of the commands that the failed jobs saved."""
    commands = {line for file in Path().glob(pattern) for line in file.read_text().splitlines()}
    if not commands:
        return "No job saved a command. Look for a failed set-up or a timeout in the run's log."
    return "\n".join(["Again, on that commit:", *(f"- `{each}`" for each in sorted(commands))])


def saved_findings(pattern: str) -> str:
    """Return the findings that the failed jobs saved. Each job gets an equal share of the space."""
    files, texts = sorted(Path().glob(pattern)), []
    for file in files:
        text, share = file.read_bytes(), FINDINGS_MAX_BYTES // len(files)
        if len(text) > share:
            text = text[:share].rpartition(b"\n")[0] + b"\n\nThe job's summary has the rest."
        texts.append(text.decode(errors="replace").strip())
    return "\n\n".join(texts)


def failed_jobs() -> str:
    """List the run's failed jobs, including those that stopped before they could save a finding."""
    try:
        run = os.environ.get("GITHUB_RUN_ID", "")
        jobs = json.loads(gh("run", "view", run, "--json", "jobs", "--jq", ".jobs"))
    except (subprocess.CalledProcessError, FileNotFoundError, ValueError) as error:
        return f"The failed jobs could not be listed: {error}"
    endings = {"failure": "failed", "cancelled": "was cut off", "timed_out": "timed out"}
    lines = []
    for job in jobs:
        if ending := endings.get(job["conclusion"]):
            steps = [step["name"] for step in job["steps"] or () if step["conclusion"] in endings]
            where = f" in `{steps[0]}`" if steps else ""
            lines.append(f"- [{job['name']}]({job['url']}) {ending}{where}")
    return "\n".join(lines)


def add_to_summary(text: str) -> None:
    """Append Markdown to the summary page of a GitHub job; elsewhere, do nothing."""
    try:
        with Path(os.environ.get("GITHUB_STEP_SUMMARY") or os.devnull).open("a") as file:
            file.write(f"{text}\n\n")
    except OSError as error:
        print(f"the step summary cannot be written: {error}", file=sys.stderr)


def open_issue(title: str) -> int | None:
    """The number of the open issue with exactly this title; the lowest if there are several."""
    answer = gh("issue", "list", "--state", "open", "--limit", "1000", "--json", "number,title")
    return min((i["number"] for i in json.loads(answer) if i["title"] == title), default=None)


def gh(*arguments: str) -> str:
    command = ["gh", *arguments]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


class _Blank(dict[str, str]):
    def __missing__(self, key: str) -> str:
        return ""


if __name__ == "__main__":
    sys.exit(main())
