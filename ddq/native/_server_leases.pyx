# cython: language_level=3, boundscheck=False, wraparound=False
"""Compiled twins of what a server does for each lease and each ack; see ddq/native/__init__.py.

Each function has the name, the arguments and the result of a Python function, which describes it.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint64_t

from ddq.native._store cimport options_of
from ddq.native.protobuf cimport (
    LENGTH,
    VARINT,
    Reader,
    field,
    has_more,
    map_field,
    read_part,
    read_varint,
    reader_of,
    size_of_varint,
    skip,
    text_field,
    write_bytes,
    write_tag,
    write_varint,
)

from ddq.config import LIMITS
from ddq.server.services import encode as wire
from ddq.server.status import to_status
from ddq.store.schema.options import REPEATS_TOPIC
from ddq.store.schema.types import Settlement
from ddq.task import ResultStatus
from ddq.task_options import OPTIONS, Kind
from ddq.v1 import delay_queue_service_pb2 as pb
from ddq.v1.task_pb2 import Task

cdef extern from "Python.h":
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL

cdef object new = tuple.__new__
cdef Py_ssize_t ID_MAX_BYTES = LIMITS.task_id_max_bytes
cdef Py_ssize_t TOKEN_BYTES = LIMITS.lease_token_bytes
cdef Py_ssize_t ITEMS_MAX_COUNT = LIMITS.batch_max_items
cdef list OPTION_FIELDS = [
    (Task.DESCRIPTOR.fields_by_name[each.name].number, each.kind is Kind.COUNT) for each in OPTIONS
]
cdef object NO_RESULT = ResultStatus.NONE

cdef enum:
    NANOS_PER_MS = 1_000_000
    MS_PER_S = 1_000
    # Of the fields that are no texts, of a task or of its lease.
    NUMBERS_MAX_BYTES = 256
    # The first fields of a Task, which leased_task writes.
    KNOWN_FIELDS_COUNT = 20


# Acks -------------------------------------------------------------------------------------------


def plain_settlements(request):
    # The readers stand on these bytes, which have to live as long.
    cdef bytes data = request.SerializeToString()
    cdef Reader message = reader_of(data)
    cdef Reader item, id, token
    cdef list items = []
    cdef set ids = set()
    cdef uint64_t tag
    while has_more(&message):
        tag = read_varint(&message)
        if tag != (2 << 3 | LENGTH):
            skip(&message, tag)
            continue
        item = read_part(&message)
        id.at = id.end = token.at = token.end = NULL
        while has_more(&item):
            tag = read_varint(&item)
            if tag == (1 << 3 | LENGTH):
                id = read_part(&item)
            elif tag == (2 << 3 | LENGTH):
                token = read_part(&item)
            else:
                return None
        if item.failed or token.end - token.at != TOKEN_BYTES or not is_printable(id):
            return None
        text = id.at[: id.end - id.at].decode("ascii")
        ids.add(text)
        items.append(new(Settlement, (text, <bytes>token.at[:TOKEN_BYTES])))
    if message.failed or not 1 <= len(items) <= ITEMS_MAX_COUNT or len(ids) < len(items):
        return None
    return items


cdef bint is_printable(Reader id) noexcept nogil:
    # Printable ASCII, and as long as an id may be.
    if not 1 <= id.end - id.at <= ID_MAX_BYTES:
        return False
    while id.at < id.end:
        if not 0x20 <= id.at[0] < 0x7F:
            return False
        id.at += 1
    return True


def settled_results(outcomes):
    cdef list results = []
    cdef bytes receipt = b""
    cdef uint8_t head[64]
    cdef uint8_t* at
    cdef uint64_t revision
    cdef Py_ssize_t result_size
    last_given = None
    for outcome in outcomes:
        value, error, given = <tuple>outcome
        if given is not last_given:
            last_given = given
            receipt = b"" if given is None else field(3, wire.receipt(given).SerializeToString())
        if error is not None:
            results.append(field(1, field(1, to_status(error).SerializeToString()) + receipt))
            continue
        revision = (<tuple>value)[1]
        result_size = 1 + size_of_varint(revision) if revision else 0
        # The status has two bytes: it is there and empty, which is OK.
        at = write_varint(
            write_tag(head, 1, LENGTH), 2 + 2 + result_size + PyBytes_GET_SIZE(receipt)
        )
        at = write_varint(write_tag(at, 1, LENGTH), 0)
        at = write_varint(write_tag(at, 2, LENGTH), result_size)
        if revision:
            at = write_varint(write_tag(at, 1, VARINT), revision)
        results.append(PyBytes_FromStringAndSize(<char*>head, at - head))
        results.append(receipt)
    return b"".join(results)


# Leases -----------------------------------------------------------------------------------------


def leased_tasks(leases):
    cdef list tasks = []
    cdef bytes topic_field = b"", receipt_field = b"", policy_field = b""
    cdef uint64_t attempts = 0
    last_topic = last_receipt = last_policy = None
    for lease in leases:
        # A named tuple is not taken apart as fast as a tuple.
        task, token, expiry_ms, receipt, max_run_ms, is_limited, topic_attempts = <tuple>lease
        if task[0] is not last_topic:
            last_topic = task[0]
            topic_field = field(1, last_topic.encode())
        if receipt is not last_receipt:
            last_receipt = receipt
            receipt_field = field(5, wire.receipt(receipt).SerializeToString())
        if task[15] is not last_policy:
            last_policy = task[15]
            policy_field, attempts = b"", 0
            if last_policy is not None:
                attempts = last_policy.max_attempts
                policy_field = field(15, wire.retry_policy(last_policy).SerializeToString())
        try:
            data = leased_task(
                task, token, expiry_ms, receipt.store_ms, max_run_ms, is_limited,
                topic_attempts, attempts, topic_field, receipt_field, policy_field,
            )
        except OverflowError:  # a time of a damaged record
            data = None
        if data is None:
            message = pb.RetrieveResponse()
            wire.put_leased_tasks(message.tasks, (lease,))
            data = message.SerializeToString()
        tasks.append(data)
    return b"".join(tasks)


cdef bint has_other_fields(tuple task) except -1:
    cdef Py_ssize_t at
    for at in range(KNOWN_FIELDS_COUNT, len(task)):
        if task[at] is not NO_RESULT and task[at]:
            return True
    return False


cdef uint8_t* put_number(uint8_t* at, int field, uint64_t value) noexcept nogil:
    return write_varint(write_tag(at, field, VARINT), value) if value else at


cdef uint8_t* put_moment(uint8_t* at, int field, int64_t ms) noexcept nogil:
    # A Timestamp or a Duration, which is there also where it is 0.
    cdef uint8_t moment[24]
    cdef uint8_t* end = put_number(moment, 1, ms // MS_PER_S)
    end = put_number(end, 2, ms % MS_PER_S * NANOS_PER_MS)
    at = write_varint(write_tag(at, field, LENGTH), end - moment)
    return write_bytes(at, moment, end - moment)


cdef bytes option_fields(bytes block):
    cdef uint8_t span[32]
    cdef bytes data = b""
    cdef list values = options_of(block)
    if values is None:
        return None
    for (number, is_count), value in zip(OPTION_FIELDS, values):
        if isinstance(value, str):
            data += text_field(number, value)
        elif value is not None and is_count:
            data += span[: write_varint(write_tag(span, number, VARINT), value) - span]
        elif value is not None:
            data += span[: put_moment(span, number, value) - span]
    return data


cdef bytes leased_task(
    task, bytes token, int64_t expiry_ms, int64_t store_ms, int64_t max_run_ms, bint is_limited,
    uint64_t topic_attempts, uint64_t attempts,
    bytes topic_field, bytes receipt_field, bytes policy_field,
):
    (
        _, id, state, revision, incarnation, promotion, attempt, run, due_ms, updated_ms,
        last_error, snoozes, created_ms, lease_expiry_ms, headers, _, payload, payload_size_bytes,
        block, deadline_ms, _, _, _, _, _, _,
    ) = <tuple>task
    cdef bytes options = option_fields(block) if block else b""
    # Only a damaged record has a longer token.
    if options is None or payload is None or len(token) > TOKEN_BYTES or has_other_fields(<tuple>task):
        return None
    cdef bytes headers_field = map_field(4, headers) if headers else b""
    cdef Py_ssize_t id_size, error_size
    cdef const char* id_text = PyUnicode_AsUTF8AndSize(id, &id_size)
    cdef const char* error_text = PyUnicode_AsUTF8AndSize(last_error, &error_size)
    cdef Py_ssize_t payload_size = PyBytes_GET_SIZE(payload)
    cdef Py_ssize_t policy_size = PyBytes_GET_SIZE(policy_field)
    cdef Py_ssize_t topic_size = PyBytes_GET_SIZE(topic_field)
    cdef Py_ssize_t receipt_size = PyBytes_GET_SIZE(receipt_field)

    # What stands between the payload and the retry policy, and behind that.
    cdef uint8_t numbers[NUMBERS_MAX_BYTES]
    cdef uint8_t* at = put_number(numbers, 5, state)
    at = put_number(at, 6, revision)
    at = put_number(at, 7, incarnation)
    at = put_number(at, 8, promotion)
    at = put_number(at, 9, attempt)
    at = put_number(at, 10, run)
    if created_ms:
        at = put_moment(at, 11, created_ms)
    at = put_moment(at, 12, due_ms)
    if updated_ms:
        at = put_moment(at, 13, updated_ms)
    if lease_expiry_ms:
        at = put_moment(at, 14, lease_expiry_ms)
    cdef Py_ssize_t numbers_size = at - numbers
    cdef uint8_t sizes[64]
    at = put_number(sizes, 17, payload_size_bytes)
    at = put_number(at, 18, snoozes)
    if deadline_ms:
        at = put_moment(at, 20, deadline_ms)
    cdef Py_ssize_t sizes_size = at - sizes

    # What stands behind the task.
    cdef uint8_t lease[128]
    at = lease
    if PyBytes_GET_SIZE(token):
        at = write_varint(write_tag(at, 2, LENGTH), PyBytes_GET_SIZE(token))
        at = write_bytes(at, PyBytes_AS_STRING(token), PyBytes_GET_SIZE(token))
    at = put_moment(at, 3, expiry_ms)
    at = put_moment(at, 4, expiry_ms - store_ms if expiry_ms > store_ms else 0)
    cdef Py_ssize_t lease_size = at - lease
    cdef uint8_t bound[48]
    at = put_moment(bound, 6, max_run_ms) if max_run_ms else bound
    # Written also if it is false.
    at = write_varint(write_tag(at, 7, VARINT), is_limited)
    at = put_number(at, 8, topic_attempts)
    at = put_number(at, 9, 0 < topic_attempts == attempts and not (block and block.startswith(REPEATS_TOPIC)))
    cdef Py_ssize_t bound_size = at - bound

    cdef Py_ssize_t task_size = (
        topic_size + size_of_part(1, id_size) + size_of_part(1, payload_size) + numbers_size
        + policy_size + size_of_part(2, error_size) + sizes_size + len(headers_field) + len(options)
    )
    cdef Py_ssize_t size = size_of_part(1, task_size) + lease_size + receipt_size + bound_size
    cdef bytes data = PyBytes_FromStringAndSize(NULL, size_of_part(1, size))
    at = write_varint(write_tag(<uint8_t*>PyBytes_AS_STRING(data), 1, LENGTH), size)
    at = write_varint(write_tag(at, 1, LENGTH), task_size)
    at = write_bytes(at, PyBytes_AS_STRING(topic_field), topic_size)
    at = write_part(at, 2, id_text, id_size)
    at = write_part(at, 3, PyBytes_AS_STRING(payload), payload_size)
    at = write_bytes(at, PyBytes_AS_STRING(headers_field), len(headers_field))
    at = write_bytes(at, numbers, numbers_size)
    at = write_bytes(at, PyBytes_AS_STRING(policy_field), policy_size)
    at = write_part(at, 16, error_text, error_size)
    at = write_bytes(at, sizes, sizes_size)
    at = write_bytes(at, PyBytes_AS_STRING(options), len(options))
    at = write_bytes(at, lease, lease_size)
    at = write_bytes(at, PyBytes_AS_STRING(receipt_field), receipt_size)
    write_bytes(at, bound, bound_size)
    return data


cdef Py_ssize_t size_of_part(int tag_size, Py_ssize_t size) noexcept nogil:
    # Of a text or a message with its tag; empty texts are left out, and no message here is empty.
    return tag_size + size_of_varint(size) + size if size else 0


cdef uint8_t* write_part(uint8_t* at, int field, const void* data, Py_ssize_t size) noexcept nogil:
    if not size:
        return at
    return write_bytes(write_varint(write_tag(at, field, LENGTH), size), data, size)
