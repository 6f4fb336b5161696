"""The methods that producers and workers call."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import closing, suppress
from datetime import datetime, timedelta
from typing import Any, Unpack

from ddq import tracing
from ddq.base.task_options import TaskOptions, check_option_names
from ddq.client.codec import tasks as convert
from ddq.client.codec.arguments import by_task_id, listed
from ddq.client.codec.leases import leases_of_reply
from ddq.client.rpc import methods
from ddq.client.rpc.batch import Item, ItemRpc
from ddq.client.rpc.call import Invoker
from ddq.client.rpc.order import Key, KeyTurn
from ddq.client.rpc.outcome import after_steps
from ddq.client.types import (
    Cancelled,
    Enqueued,
    ItemResult,
    KeyCancelled,
    Lease,
    NewTask,
    Page,
    Rescheduled,
    RetryPolicy,
    Task,
)
from ddq.config import LIMITS
from ddq.errors import TaskNotFound, Unimplemented
from ddq.task import OnConflict, TaskState
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1 import task_pb2

_ENQUEUE = ItemRpc(methods.ENQUEUE, convert.enqueued)
_CANCEL = ItemRpc(methods.CANCEL, convert.cancelled)
_BATCH_GET_TASK = methods.Rpc("BatchGetTask", pb.BatchGetTaskResponse, mutates=False)

_BY_ID = (OnConflict.FAIL, OnConflict.RETURN_EXISTING)
"""With these modes, the store recognizes a retry by the task's id and content."""

_RETRIEVE_MIN_S = 0.5
"""With less time left, a further Retrieve would probably only time out."""


class TaskCalls(Invoker):
    """The Client methods that enqueue, retrieve, cancel and read tasks."""

    async def enqueue(
        self,
        topic: str,
        payload: bytes = b"",
        *,
        task_id: str | None = None,
        headers: Mapping[str, str] | None = None,
        delay: timedelta | None = None,
        due: datetime | None = None,
        retry_policy: RetryPolicy | None = None,
        on_conflict: OnConflict = OnConflict.FAIL,
        expected_revision: int | None = None,
        debounce_limit: timedelta | None = None,
        expected_functions: tuple[str, ...] = (),
        timeout_s: float | None = None,
        **options: Unpack[TaskOptions],
    ) -> Enqueued:
        """Add one task to a topic. It is due immediately unless ``delay`` or ``due`` is given.

        Args:
            payload: data for the worker, at most 1 MiB.
            task_id: identifies the task in its topic; 1 to 256 bytes. Defaults to a new UUIDv7.
            headers: up to 64 string pairs of metadata for the worker.
            delay: the time until the task is due.
            due: the time at which the task is due, as a timezone-aware datetime.
            retry_policy: overrides the topic's retry policy.
            on_conflict: what to do if a task with this id exists; see OnConflict.
            expected_revision: with REPLACE_IF_SCHEDULED or REPLACE_IF_FINISHED, replace the
                existing task only if it has this revision.
            debounce_limit: required with DEBOUNCE, and optional with DEBOUNCE_OR_FOLLOW: the
                longest time for which repeated enqueues may postpone the task, counted from the
                first one.
            expected_functions: up to 16 names, with an ``on_conflict`` that replaces: raise
                WrongFunction rather than replace an App's call of any other function.
            options: the task options ``expire_after``, ``key`` and ``key_limit``; see NewTask.

        Raises:
            TaskIdConflict: a task with this id exists, and has different content or is cancelled,
                purged or dead.
            TaskReady, TaskLeased, TaskFinished: ``on_conflict`` cannot replace the existing task in
                its current state.
            TopicFull, StoreFull: the topic or the store stayed full until the timeout.
            OptionIgnored: the server enqueued the task without an option that it does not know.
            InvalidArgument, TopicNotFound, RevisionMismatch, WrongFunction, OutcomeUnknown
        """
        if options:
            check_option_names("enqueue", options)
        task = NewTask(
            payload,
            task_id,
            headers or {},
            delay,
            due,
            retry_policy,
            on_conflict,
            expected_revision,
            debounce_limit,
            expected_functions=expected_functions,
            **options,
        )
        item = self._enqueue_item(topic, task)
        if on_conflict not in _BY_ID:
            # The store recognizes the retry of a replacement by the id of its first request.
            item.request_id = ""
        return await self._call_item(_ENQUEUE, item, timeout_s, task.key)

    async def enqueue_batch(
        self,
        topic: str,
        tasks: Sequence[NewTask],
        *,
        request_id: str | None = None,
        timeout_s: float | None = None,
    ) -> list[ItemResult[Enqueued]]:
        """Add any number of tasks to one topic, and return one result per task, in order.

        The tasks are sent in requests of up to 1,000 tasks and 1 MB. The batch is not atomic, so
        check each result for an error.

        Args:
            request_id: an idempotency key for tasks that replace others. By default each call gets
                a new one.

        Raises:
            DdqError: the whole batch failed with the same error, for example InvalidArgument for an
                invalid topic name.
        """
        items, keys = self._enqueue_items(topic, tasks)
        request_id = convert.given_id("request_id", request_id) or self._new_id()
        with closing(KeyTurn(self._key_order, keys)) as turn:
            return await self._call_batches(
                _ENQUEUE, items, timeout_s, request_id=request_id, turn=turn
            )

    def _enqueue_items(self, topic: str, tasks: Sequence[NewTask]) -> tuple[list[Item], set[Key]]:
        """Return the items of the tasks, and the keys that they have."""
        for task in tasks:
            if not isinstance(task, NewTask):
                raise TypeError(f"tasks has an item of type {type(task).__name__}; give a NewTask")
        convert.text("topic", topic)
        items = [self._enqueue_item(topic, task) for task in tasks]
        return items, {(topic, task.key) for task in tasks if task.key is not None}

    def _enqueue_item(self, topic: str, task: NewTask) -> Item:
        """Encode a task once for all attempts, so that each retry has the same id."""
        task_id = self._new_id() if task.id is None else convert.given_id("task.id", task.id)
        request = pb.BatchEnqueueRequest()
        message = request.items.add()
        convert.put_task(message, task, task_id)
        if tracing.current is not None:
            tracing.current.create(topic, task_id, message.task.headers)
        return Item(topic, task_id, request.SerializeToString())

    async def retrieve(
        self,
        topics: str | Sequence[str],
        *,
        max_tasks: int = 1,
        max_bytes: int = 0,
        lease: timedelta | None = None,
        wait: timedelta | None = None,
        request_id: str | None = None,
        is_retry: bool | None = None,
        prefetch: bool = False,
        timeout_s: float | None = None,
    ) -> list[Lease]:
        """Lease due tasks from one or more topics. Return an empty list if none is available.

        Args:
            max_tasks: the maximum number of tasks to lease, 1 to 1,000.
            max_bytes: the maximum total size of their payloads and headers. 0 means 3 MiB.
            lease: the lease duration. Defaults to the topic's ``default_lease_duration``.
            wait: how long to wait for the first task, up to 60 s. It is added to ``timeout_s``.
            request_id: an idempotency key. After OutcomeUnknown, call again with the same one to
                get the leases of the first call. By default each call gets a new one.
            is_retry: whether your ``request_id`` was used before. Over several shards, False saves
                a query of every shard, and True only recovers earlier leases. Give it in every
                call with that id or in none, and use a new id after an empty list.
            prefetch: the tasks may have to wait for a free slot. The list then ends before the
                first task that has only one attempt left; call without ``prefetch`` to get it.

        Raises:
            InvalidArgument, OutcomeUnknown
        """
        names = convert.topic_names(topics)
        request = pb.RetrieveRequest(
            topics=names,
            max_tasks=convert.uint("max_tasks", max_tasks, bits=32),
            max_bytes=convert.uint("max_bytes", max_bytes),
            request_id=convert.given_id("request_id", request_id) or self._new_id(),
            worker_id=self.worker_id,
            prefetch=prefetch,
        )
        convert.put_duration("lease", request.lease_duration, lease)
        convert.put_duration("wait", request.wait, wait)
        deadline = self._deadline(timeout_s, extra=wait)
        if is_retry and not request_id:
            raise convert.refused("is_retry", "needs the request_id of the earlier call")
        if is_retry is not None or not request_id:
            request.attempt = pb.RETRIEVE_ATTEMPT_RETRY if is_retry else pb.RETRIEVE_ATTEMPT_FIRST
        waits_until_s = self._timing.monotonic_s() + request.wait.ToTimedelta().total_seconds()
        while True:
            reply = await self._call(methods.RETRIEVE, ",".join(names), request, deadline)
            now_s, was_first = (
                self._timing.monotonic_s(),
                request.attempt == pb.RETRIEVE_ATTEMPT_FIRST,
            )
            if reply.tasks or request_id or was_first or now_s >= deadline - _RETRIEVE_MIN_S:
                break
            # The retry only looked for lost leases, so tasks may still be ready.
            request.request_id, request.attempt = self._new_id(), pb.RETRIEVE_ATTEMPT_FIRST
            request.wait.FromTimedelta(timedelta(seconds=max(0.0, waits_until_s - now_s)))
        leases, _ = leases_of_reply(reply)
        return leases

    async def cancel(
        self,
        topic: str,
        task_id: str,
        *,
        revoke_lease: bool = False,
        expected_revision: int | None = None,
        expected_functions: tuple[str, ...] = (),
        timeout_s: float | None = None,
    ) -> Cancelled:
        """Cancel a task. Once this returns or raises TaskLeased, it is never delivered again.

        Args:
            revoke_lease: cancel the task even if it is leased. The worker's next extend or ack then
                raises LeaseLost.
            expected_revision: cancel the task only if it has this revision. A server older than
                1.0 ignores this, and cancels the task.
            expected_functions: up to 16 names. If given, raise WrongFunction rather than cancel an
                App's call of any other function.

        Raises:
            TaskLeased: a worker is processing the task, and ``revoke_lease`` is not set. That
                attempt goes on, and is the last: the task succeeds or ends as cancelled. Its
                successor, if it had one, is removed.
            TaskFinished: the task has already succeeded, is dead or was purged.
            RevisionMismatch: the task's revision is not ``expected_revision``.
            WrongFunction, TaskNotFound, TopicNotFound, OutcomeUnknown
        """
        item = _cancel_item(
            topic,
            task_id,
            revoke_lease=revoke_lease,
            expected_functions=expected_functions,
            expected_revision=expected_revision,
        )
        # The store recognizes a retry by the id of the first request.
        item.request_id = ""
        return await self._call_item(_CANCEL, item, timeout_s)

    async def cancel_batch(
        self,
        topic: str,
        task_ids: str | Sequence[str],
        *,
        revoke_lease: bool = False,
        expected_revisions: Mapping[str, int] | None = None,
        expected_functions: Mapping[str, tuple[str, ...]] | None = None,
        request_id: str | None = None,
        timeout_s: float | None = None,
    ) -> list[ItemResult[Cancelled]]:
        """Cancel tasks of one topic as ``cancel`` does, and return one result per id, in order.

        Args:
            task_ids: one id, or any number of ids.
            expected_revisions, expected_functions: by task id; see ``cancel``. An id that is left
                out is not checked.
            request_id: an idempotency key. By default each call gets a new one.

        Raises:
            DdqError: the whole batch failed with the same error.
        """
        revisions = by_task_id("expected_revisions", expected_revisions)
        functions = by_task_id("expected_functions", expected_functions)
        items = [
            _cancel_item(
                topic,
                task_id,
                revoke_lease=revoke_lease,
                expected_functions=functions.get(task_id, ()) if functions else (),
                expected_revision=revisions.get(task_id) if revisions else None,
            )
            for task_id in listed("task_ids", task_ids)
        ]
        request_id = convert.given_id("request_id", request_id) or self._new_id()
        return await self._call_batches(_CANCEL, items, timeout_s, request_id=request_id)

    async def cancel_by_key(
        self,
        topic: str,
        key: str,
        *,
        revoke_lease: bool = False,
        request_id: str | None = None,
        timeout_s: float | None = None,
    ) -> KeyCancelled:
        """Cancel all tasks that were enqueued with this key, each as ``cancel`` does.

        This includes tasks whose enqueue this client started earlier and is still in flight.

        Args:
            key: the exact ``key`` option of the tasks.
            revoke_lease: also end the leases of running tasks. Their workers' next extend or ack
                then raises LeaseLost.
            request_id: an idempotency key. After OutcomeUnknown, call again with the same one to
                continue, within the topic's ``tombstone_retention``. By default each call gets a
                new one.
            timeout_s: the timeout of each request. Many tasks take several requests.

        Raises:
            TopicNotFound, InvalidArgument, OutcomeUnknown
        """
        deadline = self._deadline(timeout_s)
        request = pb.CancelByKeyRequest(
            topic=convert.text("topic", topic),
            key=convert.text("key", key),
            request_id=convert.given_id("request_id", request_id) or self._new_id(),
            revoke_lease=revoke_lease,
        )
        what, reply, began = f"{topic} key {key!r}", pb.CancelByKeyResponse(), False
        with closing(KeyTurn(self._key_order, {(topic, key)}, cancels=True)) as turn:
            await turn.wait(self._remaining_s(deadline))
            while not reply.done:
                with after_steps(f"CancelByKey {what}", reply.cancelled, began=began):
                    reply = await self._call(methods.CANCEL_BY_KEY, what, request, deadline)
                if not reply.done:
                    deadline, began = self._deadline(timeout_s), True
        receipts = tuple(map(convert.receipt, reply.receipts))
        return KeyCancelled(reply.cancelled, reply.running, receipts)

    async def reschedule(
        self,
        topic: str,
        task_id: str,
        *,
        delay: timedelta | None = None,
        due: datetime | None = None,
        expected_revision: int | None = None,
        expected_functions: tuple[str, ...] = (),
        timeout_s: float | None = None,
    ) -> Rescheduled:
        """Change the due time of a scheduled or ready task.

        Without ``delay`` or ``due``, the task is due immediately.

        Args:
            expected_functions: up to 16 names. If given, raise WrongFunction rather than reschedule
                an App's call of any other function.

        Raises:
            TaskLeased, TaskFinished: the task is being processed, is dead or has finished.
            RevisionMismatch: the task's revision is not ``expected_revision``.
            WrongFunction, TaskNotFound, TopicNotFound, OutcomeUnknown
        """
        deadline = self._deadline(timeout_s)
        request = pb.RescheduleRequest(
            topic=convert.text("topic", topic),
            id=convert.text("id", task_id),
            request_id=self._new_id(),
            expected_functions=convert.function_names(expected_functions),
        )
        convert.put_schedule(request, delay, due)
        if expected_revision is not None:
            request.expected_revision = convert.uint("expected_revision", expected_revision)
        async with self._in_order({(topic, task_id)}, deadline):
            reply = await self._call(methods.RESCHEDULE, f"{topic}/{task_id}", request, deadline)
        return convert.rescheduled(reply)

    async def get_task(
        self,
        topic: str,
        task_id: str,
        *,
        with_payload: bool = True,
        wait: timedelta | None = None,
        timeout_s: float | None = None,
    ) -> Task:
        """Return the current state of a task.

        Args:
            with_payload: include the payload, or the result of a task that has succeeded.
            wait: the server may wait this long, at most 1 s, for a pending task to end. A task
                that is still pending is returned as it was before the wait.

        Raises:
            TaskNotFound, TopicNotFound, TransportError
        """
        request = pb.GetTaskRequest(
            topic=convert.text("topic", topic),
            id=convert.text("id", task_id),
            view=_view(with_payload=with_payload),
        )
        convert.put_duration("wait", request.wait, wait)
        reply = await self._call(
            methods.GET_TASK, f"{topic}/{task_id}", request, self._deadline(timeout_s)
        )
        return convert.task(reply.task)

    async def get_tasks(
        self,
        topic: str,
        task_ids: Sequence[str],
        *,
        with_payload: bool = True,
        timeout_s: float | None = None,
    ) -> dict[str, Task]:
        """Return the tasks with these ids, by id. Unknown ids are left out.

        Use ``get_task`` to read a task's result.

        Args:
            timeout_s: the timeout for each request, which reads up to 1,000 tasks.

        Raises:
            TopicNotFound, TransportError
        """
        ids = [*dict.fromkeys(convert.text("ids", each) for each in listed("task_ids", task_ids))]
        view, found = _view(with_payload=with_payload), dict[str, Task]()
        try:
            while ids:
                some = ids[: LIMITS.batch_max_items]
                request = pb.BatchGetTaskRequest(
                    topic=convert.text("topic", topic), ids=some, view=view
                )
                deadline = self._deadline(timeout_s)
                reply = await self._call(_BATCH_GET_TASK, topic, request, deadline)
                found |= {each.id: convert.task(each) for each in reply.tasks}
                ids[: len(some)] = reply.unread_ids
        except Unimplemented:
            # A server of 0.10 lacks the RPC.
            for task_id in ids:
                with suppress(TaskNotFound):
                    found[task_id] = await self.get_task(
                        topic, task_id, with_payload=with_payload, timeout_s=timeout_s
                    )
        return found

    async def list_tasks(
        self,
        topic: str,
        state: TaskState | None = None,
        *,
        key: str | None = None,
        with_payload: bool = False,
        page_size: int = 0,
        newest_first: bool = False,
        timeout_s: float | None = None,
    ) -> AsyncGenerator[Task, None]:
        """Yield a topic's tasks that are in a state, or have a key, or both.

        Scheduled and ready tasks are ordered by due time, leased tasks by lease expiry, and the
        others by when they reached their state. A task that changes during the listing may be
        missed or yielded twice. Ready tasks with a ``key_limit`` are ordered by when they got a
        slot, and those that still wait come last.

        Args:
            state: required unless ``key`` is given. Without it, the scheduled, ready, leased and
                dead tasks are listed.
            key: list only the tasks with this key: shard by shard and by id, unless
                ``newest_first`` is set. Finished tasks no longer have a key.
            page_size: the number of tasks to fetch per request, up to 1,000. 0 means 100.
            newest_first: list the latest time first. It requires ``state``.
            timeout_s: the timeout for each page.

        Raises:
            TopicNotFound, TransportError
        """
        page_token = ""
        while True:
            page = await self.tasks_page(
                topic,
                state,
                key=key,
                with_payload=with_payload,
                page_size=page_size,
                page_token=page_token,
                newest_first=newest_first,
                timeout_s=timeout_s,
            )
            for task in page.items:
                yield task
            if not (page_token := page.next_page_token):
                return

    async def tasks_page(
        self,
        topic: str,
        state: TaskState | None = None,
        *,
        key: str | None = None,
        with_payload: bool = False,
        page_size: int = 0,
        page_token: str = "",
        newest_first: bool = False,
        timeout_s: float | None = None,
    ) -> Page[Task]:
        """Return one page of the tasks that ``list_tasks`` would yield.

        Args:
            page_token: the ``next_page_token`` of the previous page. Empty for the first page.

        Raises:
            TopicNotFound, InvalidArgument, TransportError
        """
        request = pb.ListTasksRequest(
            topic=convert.text("topic", topic),
            state=task_pb2.TaskState.ValueType(state or 0),
            key=None if key is None else convert.text("key", key),
            page_size=convert.uint("page_size", page_size, bits=32),
            page_token=convert.text("page_token", page_token),
            view=_view(with_payload=with_payload),
            newest_first=newest_first,
        )
        reply = await self._call(methods.LIST_TASKS, topic, request, self._deadline(timeout_s))
        return Page(tuple(map(convert.task, reply.tasks)), reply.next_page_token)


def _cancel_item(
    topic: str,
    task_id: str,
    *,
    revoke_lease: bool,
    expected_functions: tuple[str, ...],
    expected_revision: int | None,
) -> Item:
    fields: dict[str, Any] = {"revoke_lease": revoke_lease}
    convert.text("id", task_id)
    if expected_functions:
        fields["expected_functions"] = convert.function_names(expected_functions)
    if expected_revision is not None:
        fields["expected_revision"] = convert.uint("expected_revision", expected_revision)
    return _CANCEL.item(convert.text("topic", topic), task_id, **fields)


def _view(*, with_payload: bool) -> task_pb2.TaskView.ValueType:
    return task_pb2.TASK_VIEW_FULL if with_payload else task_pb2.TASK_VIEW_BASIC
