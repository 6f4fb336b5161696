"""Run functions as delayed or recurring tasks, with arguments checked against their annotations."""

from ddq.app.application import App, current_job
from ddq.app.arguments.payload import ArgumentError
from ddq.app.bulk import PreparedCall
from ddq.app.changes import CancelResult, RescheduleResult
from ddq.app.function import TaskFunction
from ddq.app.group import AppGroup
from ddq.app.results import ResultMismatch

__all__ = [
    "App",
    "AppGroup",
    "ArgumentError",
    "CancelResult",
    "PreparedCall",
    "RescheduleResult",
    "ResultMismatch",
    "TaskFunction",
    "current_job",
]
