# cython: language_level=3, boundscheck=False, wraparound=False
"""Compiled twins of what a server does for each task of a batch; see ddq/native/__init__.py.

Each function has the name, the arguments and the result of a Python function, which describes it.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint64_t

from ddq.native.protobuf cimport (
    LENGTH,
    VARINT,
    Reader,
    field,
    has_more,
    read_part,
    read_varint,
    reader_of,
    size_of_varint,
    skip,
    write_bytes,
    write_tag,
    write_varint,
)

import functools
import hashlib

from ddq.config import LIMITS
from ddq.server import validation as check
from ddq.server.services import encode as wire
from ddq.server.status import to_status
from ddq.store.schema.records import pack_headers
from ddq.task import NO_OVERRIDES, NewTask, OnConflict, Schedule, TaskState
from ddq.task_options import OPTIONS, Kind
from ddq.tracing import TRACE_HEADERS
from ddq.v1.task_pb2 import RetryPolicy, TaskSpec

cdef extern from "Python.h":
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL

cdef object sha256 = hashlib.sha256
cdef object new = tuple.__new__
cdef object FAIL = OnConflict.FAIL
cdef object LEASED = TaskState.LEASED
cdef dict NO_HEADERS = {}
cdef Py_ssize_t ID_MAX_BYTES = LIMITS.task_id_max_bytes
cdef Py_ssize_t PAYLOAD_MAX_BYTES = LIMITS.payload_max_bytes
cdef Py_ssize_t HEADERS_MAX_COUNT = LIMITS.headers_max_count
cdef int64_t DELAY_MAX_MS = LIMITS.delay_max_ms
cdef int64_t SECONDS_MAX = 1 << 50
# By protobuf's tag. Fields arrive in the order of their numbers, which is that of OPTIONS.
cdef dict OPTION_ROWS = {
    TaskSpec.DESCRIPTOR.fields_by_name[each.name].number << 3
    | (VARINT if each.kind is Kind.COUNT else LENGTH): (each.tag, each.kind is Kind.NAME, each.maximum)
    for each in OPTIONS
}

cdef enum:
    DIGEST_BYTES = 16
    LENGTH_BYTES = 8
    NANOS_PER_MS = 1_000_000
    MS_PER_S = 1_000
    NANOS_PER_S = 1_000_000_000
    # Limits the keys of a cache. Only unknown fields make a valid policy longer.
    POLICY_MAX_BYTES = 64
    # An EnqueueResult and its place in the reply, without the id and the receipt.
    RESULT_MAX_BYTES = 96


# Reading a request ---------------------------------------------------------------------------


def plain_tasks(request, bytes topic_part, int64_t now_ms):
    # The readers stand on these bytes, which have to live as long.
    cdef bytes data = request.SerializeToString()
    cdef Reader message = reader_of(data)
    cdef list tasks = []
    cdef uint64_t tag
    while has_more(&message):
        tag = read_varint(&message)
        if tag == (2 << 3 | LENGTH):
            tasks.append(plain_task(read_part(&message), topic_part, now_ms))
        else:
            skip(&message, tag)
    return [None] * len(request.items) if message.failed else tasks


def plain_spec(spec, bytes topic_part, int64_t now_ms):
    cdef bytes data = spec.SerializeToString()
    return task_of(reader_of(data), topic_part, now_ms)


cdef object plain_task(Reader item, bytes topic_part, int64_t now_ms):
    cdef Reader spec = reader_of(b"")
    cdef uint64_t tag
    while has_more(&item):
        tag = read_varint(&item)
        if tag == (1 << 3 | LENGTH):
            spec = read_part(&item)
        elif tag != (2 << 3 | VARINT) or read_varint(&item) != 1:
            return None
    return None if item.failed else task_of(spec, topic_part, now_ms)


cdef object task_of(Reader spec, bytes topic_part, int64_t now_ms):
    cdef Reader id, payload, when, policy
    cdef uint64_t tag
    cdef int kind = 0
    cdef bint expires = False, has_key = False
    cdef dict headers = NO_HEADERS
    cdef bytes options = b"", packed = b"", digested = b""
    id = payload = when = policy = reader_of(b"")
    while has_more(&spec):
        tag = read_varint(&spec)
        if tag == (1 << 3 | LENGTH):
            id = read_part(&spec)
        elif tag == (2 << 3 | LENGTH):
            payload = read_part(&spec)
        elif tag == (3 << 3 | LENGTH):
            headers = headers or {}
            if len(headers) == HEADERS_MAX_COUNT or not add_header(headers, read_part(&spec)):
                return None
        elif tag == (4 << 3 | LENGTH) or tag == (5 << 3 | LENGTH):
            kind = <int>(tag >> 3)
            when = read_part(&spec)
        elif tag == (6 << 3 | LENGTH):
            policy = read_part(&spec)
        elif tag in OPTION_ROWS and (option := packed_option(tag, &spec)):
            options += option
            expires |= tag >> 3 == 7
            has_key |= tag >> 3 == 8
            if tag >> 3 == 9 and not has_key:  # a key_limit requires a key
                return None
        else:
            return None
    if (
        spec.failed
        or not is_name(id, ID_MAX_BYTES)
        or payload.end - payload.at > PAYLOAD_MAX_BYTES
        or policy.end - policy.at > POLICY_MAX_BYTES
    ):
        return None

    cdef str task_id = id.at[: id.end - id.at].decode()
    cdef int64_t value_ms = span_ms(when)
    overrides = overrides_of(policy.at[: policy.end - policy.at]) if has_more(&policy) else NO_OVERRIDES
    if (
        overrides is None
        or len(task_id) != id.end - id.at  # not ASCII
        or not 0 <= value_ms <= DELAY_MAX_MS + (now_ms if kind == 5 else 0)
    ):
        return None
    if headers:
        problems = check.Problems()
        check.headers(problems, headers)
        if problems:
            return None
        digested = packed = pack_headers(headers)
        if "traceparent" in headers:
            digested = pack_headers({k: v for k, v in headers.items() if k not in TRACE_HEADERS})

    # See _accepted_digests for the second digest.
    digests = digest(topic_part, payload, digested, kind, when, policy, options)
    if expires and kind != 5 and not value_ms:
        digests += digest(topic_part, payload, digested, 0 if kind else 4, when, policy, options)
    elif digested is not packed:
        digests += digest(topic_part, payload, packed, kind, when, policy, options)
    return new(NewTask, (
        task_id,
        <bytes>payload.at[: payload.end - payload.at],
        headers,
        new(Schedule, (value_ms, kind == 5)),
        overrides,
        digests,
        FAIL,
        None,
        0,
        options,
        (),
    ))


@functools.lru_cache(maxsize=256)
def overrides_of(bytes policy):
    problems = check.Problems()
    overrides = check.retry_policy(problems, RetryPolicy.FromString(policy))
    return None if problems else overrides


cdef bint add_header(dict headers, Reader entry) except -1:
    # protobuf writes both parts, even empty ones. An entry with a further field is not in its map.
    cdef bint has_key = read_varint(&entry) == (1 << 3 | LENGTH)
    cdef Reader key = read_part(&entry)
    cdef bint has_value = read_varint(&entry) == (2 << 3 | LENGTH)
    cdef Reader value = read_part(&entry)
    if not has_key or not has_value or entry.failed or has_more(&entry):
        return False
    headers[key.at[: key.end - key.at].decode()] = value.at[: value.end - value.at].decode()
    return True


cdef bytes packed_option(uint64_t tag, Reader* spec):
    # As pack_options packs it; None if the value is invalid.
    cdef uint8_t head[3 + 8]
    cdef int64_t maximum, value_ms, count
    head[0], is_text, maximum = <tuple>OPTION_ROWS[tag]
    if tag & 7 == VARINT:
        count = <int64_t>read_varint(spec)
        write_number(write_number(head + 1, 2, 2), count, 2)
        return <bytes>head[: 3 + 2] if 1 <= count <= maximum else None
    cdef Reader value = read_part(spec)
    if is_text:
        write_number(head + 1, value.end - value.at, 2)
        return <bytes>head[:3] + <bytes>value.at[: value.end - value.at] if is_name(value, maximum) else None
    value_ms = span_ms(value)
    write_number(write_number(head + 1, 8, 2), value_ms, 8)
    return <bytes>head[: 3 + 8] if 1 <= value_ms <= maximum else None


cdef bint is_name(Reader text, int64_t most_bytes) noexcept nogil:
    # As check.name, for UTF-8 that protobuf has validated. U+0080 to U+009F begin with 0xC2.
    cdef uint8_t byte, previous = 0
    if not 1 <= text.end - text.at <= most_bytes:
        return False
    while text.at < text.end:
        byte = text.at[0]
        if byte < 0x20 or byte == 0x7F or (previous == 0xC2 and byte < 0xA0):
            return False
        previous = byte
        text.at += 1
    return True


cdef int64_t span_ms(Reader when) noexcept nogil:
    # A Timestamp or a Duration in ms, rounded up; -1 if it is negative or not in its usual form.
    cdef int64_t seconds = 0, nanos = 0
    cdef uint64_t tag
    while has_more(&when):
        tag = read_varint(&when)
        if tag == (1 << 3 | VARINT):
            seconds = <int64_t>read_varint(&when)
        elif tag == (2 << 3 | VARINT):
            nanos = <int64_t>read_varint(&when)
        else:
            return -1
    if when.failed or not 0 <= seconds < SECONDS_MAX or not 0 <= nanos < NANOS_PER_S:
        return -1
    return seconds * MS_PER_S + (nanos + NANOS_PER_MS - 1) // NANOS_PER_MS


cdef bytes digest(
    bytes topic_part, Reader payload, bytes headers, int kind, Reader when, Reader policy, bytes options
):
    # As content_digest has it: every part behind its length in 8 bytes.
    cdef const char* name = b"delay" if kind == 4 else b"due_time"
    cdef Py_ssize_t name_size = 0 if kind == 0 else 5 if kind == 4 else 8
    cdef Py_ssize_t topic_size = PyBytes_GET_SIZE(topic_part)
    cdef Py_ssize_t payload_size = payload.end - payload.at
    cdef Py_ssize_t when_size = when.end - when.at
    cdef bytes data = PyBytes_FromStringAndSize(
        NULL,
        topic_size + payload_size + len(headers) + name_size + when_size + (policy.end - policy.at)
        + len(options) + (6 if options else 5) * LENGTH_BYTES,
    )
    cdef uint8_t* at = <uint8_t*>PyBytes_AS_STRING(data)
    at = write_bytes(at, PyBytes_AS_STRING(topic_part), topic_size)
    at = write_part(at, payload.at, payload_size)
    at = write_part(at, PyBytes_AS_STRING(headers), len(headers))
    at = write_part(at, name, name_size)
    at = write_part(at, when.at, when_size)
    at = write_part(at, policy.at, policy.end - policy.at)
    if options:
        write_part(at, PyBytes_AS_STRING(options), len(options))
    return sha256(data).digest()[:DIGEST_BYTES]


cdef uint8_t* write_part(uint8_t* at, const void* data, Py_ssize_t size) noexcept nogil:
    return write_bytes(write_number(at, size, LENGTH_BYTES), data, size)


cdef uint8_t* write_number(uint8_t* at, uint64_t value, int size) noexcept nogil:
    cdef int position
    for position in range(size):
        at[position] = <uint8_t>(value >> 8 * (size - 1 - position))
    return at + size


# The results of a reply -------------------------------------------------------------------------


def enqueue_results(outcomes):
    cdef list results = []
    cdef bytes receipt = b""
    last_given = None
    for outcome in outcomes:
        value, error, given = <tuple>outcome
        if given is not last_given:
            last_given, receipt = given, receipt_field(given)
        if error is None:
            results.append(enqueue_result(value, receipt))
        else:
            results.append(error_result(error, receipt))
    return b"".join(results)


cdef bytes receipt_field(given):
    # The third field of a result: equal for all that one script answered.
    return b"" if given is None else field(3, wire.receipt(given).SerializeToString())


cdef bytes error_result(error, bytes receipt):
    return field(1, field(1, to_status(error).SerializeToString()) + receipt)


cdef bytes enqueue_result(value, bytes receipt):
    cdef Py_ssize_t id_size, receipt_size = PyBytes_GET_SIZE(receipt)
    id, created, state, revision, incarnation, due = <tuple>value
    cdef const char* text = PyUnicode_AsUTF8AndSize(id, &id_size)
    cdef int64_t due_ms = due
    cdef uint8_t moment[24]
    cdef uint8_t head[RESULT_MAX_BYTES]
    cdef uint8_t tail[RESULT_MAX_BYTES]
    cdef uint8_t* at = moment
    if due_ms // MS_PER_S:
        at = write_varint(write_tag(at, 1, VARINT), due_ms // MS_PER_S)
    if due_ms % MS_PER_S:
        at = write_varint(write_tag(at, 2, VARINT), due_ms % MS_PER_S * NANOS_PER_MS)
    cdef Py_ssize_t moment_size = at - moment

    at = tail
    if created:
        at = write_varint(write_tag(at, 2, VARINT), 1)
    at = write_varint(write_tag(at, 3, VARINT), <uint64_t>state)
    if revision:
        at = write_varint(write_tag(at, 4, VARINT), <uint64_t>revision)
    if incarnation:
        at = write_varint(write_tag(at, 5, VARINT), <uint64_t>incarnation)
    at = write_varint(write_tag(at, 6, LENGTH), moment_size)
    at = write_bytes(at, moment, moment_size)
    if created and state is LEASED:
        at = write_varint(write_tag(at, 7, VARINT), 1)
    cdef Py_ssize_t tail_size = at - tail
    cdef Py_ssize_t result_size = 1 + size_of_varint(id_size) + id_size + tail_size
    # The status has two bytes: it is there and empty, which is OK.
    cdef Py_ssize_t size = 2 + 1 + size_of_varint(result_size) + result_size + receipt_size
    at = write_varint(write_tag(head, 1, LENGTH), size)
    at = write_varint(write_tag(at, 1, LENGTH), 0)
    at = write_varint(write_tag(at, 2, LENGTH), result_size)
    at = write_varint(write_tag(at, 1, LENGTH), id_size)
    cdef Py_ssize_t head_size = at - head
    cdef bytes data = PyBytes_FromStringAndSize(
        NULL, head_size + id_size + tail_size + receipt_size
    )
    at = <uint8_t*>PyBytes_AS_STRING(data)
    at = write_bytes(at, head, head_size)
    at = write_bytes(at, text, id_size)
    at = write_bytes(at, tail, tail_size)
    write_bytes(at, PyBytes_AS_STRING(receipt), receipt_size)
    return data
