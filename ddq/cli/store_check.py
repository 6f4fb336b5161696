"""ddq store check: whether the store's settings support the durability that it promises."""

from __future__ import annotations

import typer

from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import guarded
from ddq.cli.common.options import Json
from ddq.cli.common.output import emit, say
from ddq.cli.common.settings_flags import configured
from ddq.cli.running import StoreLocation
from ddq.cli.store_connect import opened_store
from ddq.config import MS_PER_SECOND, Settings


@configured
def check(settings: Settings, store: StoreLocation, json: Json = False) -> None:
    """Check that the store keeps confirmed writes and survives a failover; list the fixes.

    Use the same --durability, --fsync and --data-nodes as the servers. Exits with status 1 if a
    setting is unsafe, or if a replica, a Sentinel or a Cluster master is missing. Warns if a node
    needs no password. With --json, each entry has the severity "error" or "warning".
    """

    async def run() -> bool:
        from ddq.ops.checks.passwords import (  # noqa: PLC0415
            examine_files,
            examine_passwords,
        )
        from ddq.ops.checks.store_format import examine_format  # noqa: PLC0415
        from ddq.store.runtime.checks import Finding  # noqa: PLC0415 - loaded when used
        from ddq.store.runtime.lifecycle import check_options, examine_store  # noqa: PLC0415

        async with opened_store(store, settings) as opened:
            examination = await examine_store(opened)
            url, topology = check_options(settings, store), opened.pool.topology
            timeout_s = settings.store_timeout_ms / MS_PER_SECOND
            unprotected = await examine_passwords(url, topology, timeout_s)
            unprotected += await examine_files(topology, timeout_s)
            too_new = await examine_format(topology, timeout_s)
        findings = [*too_new, *examination.findings, *examination.risks]
        for reason in examination.masters_away:
            remedy = "bring it back, and check again"
            findings.append(
                Finding("a master of the Cluster", reason, "its settings are not known", remedy)
            )
        warnings = [*examination.warnings, *unprotected]
        for warning in warnings:
            typer.echo(f"warning: {warning}", err=json)
        if json:
            emit(
                [
                    {
                        "where": f.where,
                        "found": f.found,
                        "why": f.why,
                        "remedy": f.remedy,
                        "severity": severity,
                    }
                    for severity, found in (("error", findings), ("warning", warnings))
                    for f in found
                ]
            )
        else:
            for node in examination.unreachable:
                say(f"unreachable, not checked: {node}")
            for finding in findings:
                say(str(finding))
            if not findings:
                caveat = ", apart from the warnings" if examination.warnings else ""
                say(f"The store's configuration supports the requested durability{caveat}.")
        return not findings

    if not guarded(run()):
        raise typer.Exit(ExitCode.FAILED)
