"""ddq scheduler: a scheduler in this process, beside any number of others."""

from __future__ import annotations

from ddq import __version__
from ddq.base.exit_codes import ExitCode
from ddq.cli.common.exits import reject_on_windows
from ddq.cli.common.output import say
from ddq.cli.common.settings_flags import configured
from ddq.cli.running import (
    Format,
    Level,
    LogFormat,
    LogLevel,
    MetricsListen,
    Processes,
    StoreLocation,
    log_version,
    metrics_note,
    run_until_stopped,
)
from ddq.config import Settings


@configured
def scheduler(
    settings: Settings,
    store: StoreLocation,
    processes: Processes = 1,
    metrics_listen: MetricsListen = None,
    log_level: Level = LogLevel.INFO,
    log_format: Format = LogFormat.CONSOLE,
) -> None:
    """Run a scheduler, which makes due tasks ready and reclaims expired leases.

    Any number of schedulers can share a store. They divide the work, and take over if one fails.
    Without a scheduler, delayed tasks are never delivered.
    """
    if processes > 1:
        reject_on_windows("--processes", "use WSL, or start several schedulers", ExitCode.USAGE)
        from ddq.cli.multiprocess import run_several  # noqa: PLC0415 - loaded when used

        run_several(
            "scheduler", processes, {"store": store}, settings,
            metrics_listen=metrics_listen, log_level=log_level, log_format=log_format,
            ready=lambda info, metrics: say(
                f"ddq {__version__} schedules in {processes} processes, store "
                f"{info['store']}{metrics_note(metrics, settings)}"
            ),
        )  # fmt: skip
        return
    from ddq.scheduler.process import SchedulerInfo, SchedulerOptions, run_scheduler  # noqa: PLC0415 - loaded when used

    def ready(info: SchedulerInfo) -> None:
        log_version()
        say(
            f"ddq {__version__} schedules, store {info.store}{metrics_note(info.metrics, settings)}"
        )

    options = SchedulerOptions(store, settings, metrics_listen)
    run_until_stopped(
        lambda stop: run_scheduler(options, stop=stop, on_ready=ready), log_level, log_format
    )
