# cython: language_level=3, boundscheck=False, wraparound=False
"""Compiled twins of what the store does for each lease; see ddq/native/__init__.py.

Each function has the name, the arguments and the result of a Python function, which describes it.
"""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint8_t, uint64_t

from ddq.native._store cimport number, options_of, packed_id

from ddq.store.schema.keys import unpack_id
from ddq.store.schema.types import ENVELOPE_BYTES, Changed, Leased
from ddq.store.schema.records import pack_headers, unpack_headers, unpack_policy
from ddq.task import Outcome, ResultStatus, Task, TaskState

cdef extern from "Python.h":
    const char* PyUnicode_AsUTF8AndSize(object text, Py_ssize_t* size) except NULL

cdef object new = tuple.__new__
cdef object LEASED = TaskState.LEASED
cdef object NO_RESULT = ResultStatus.NONE
cdef dict NO_HEADERS = {}
cdef bytes DIGITS = b"0123456789abcdef"

cdef enum:
    UUID_CHARS = 36
    PACKED_ID_BYTES = 17
    # See ddq/store/schema/records.py.
    COMPACT = 128
    HAS_HEADERS = 64
    OWN_POLICY = 63
    COMPACT_HEAD_BYTES = 33
    WITH_OPTIONS = 2
    OPTIONS_HEAD_BYTES = 87
    POLICY_BYTES = 28
    STATE_HEAD_BYTES = 47
    FOLLOWED = 6


cdef object text_of(bytes packed):
    cdef const uint8_t* at = <const uint8_t*>PyBytes_AS_STRING(packed)
    cdef const char* digits = PyBytes_AS_STRING(DIGITS)
    cdef char text[UUID_CHARS]
    cdef int position, to = 0
    if PyBytes_GET_SIZE(packed) != PACKED_ID_BYTES or at[0] != 2:
        return unpack_id(packed)
    for position in range(1, PACKED_ID_BYTES):
        if position == 5 or position == 7 or position == 9 or position == 11:
            text[to] = c"-"
            to += 1
        text[to] = digits[at[position] >> 4]
        text[to + 1] = digits[at[position] & 15]
        to += 2
    return text[:UUID_CHARS].decode("ascii")


def leases_of_rows(rows, topic, bytes policies, receipt, of_topic, any_lease):
    max_run_ms, is_limited, topic_attempts = of_topic
    cdef list leases = []
    cdef bytes packed, record, state, options, packed_policy, last_policy = None
    cdef const uint8_t* at
    cdef const uint8_t* end
    cdef uint64_t created_ms, deadline_ms, first_due_ms
    cdef bint is_marked
    cdef int own_number, position
    cdef Py_ssize_t head, headers_size, size
    policy = None
    for row in rows:
        packed, record, state, expiry_ms = row
        # The state record: a head, four short texts of which the first is the token, the last error,
        # how often the task was snoozed, and the deadline.
        at = <const uint8_t*>PyBytes_AS_STRING(state)
        end = at + PyBytes_GET_SIZE(state)
        size = PyBytes_GET_SIZE(record)
        if end - at <= STATE_HEAD_BYTES or at[1] != 3 or size < COMPACT_HEAD_BYTES:
            leases.append(any_lease(row))
            continue
        at += STATE_HEAD_BYTES
        for position in range(4):
            is_marked = at < end and at[0]  # by the last of the texts
            if at < end:
                at += 1 + at[0]
        deadline_ms = number(at + 6, 8) if end - at == 14 and not number(at + 2, 4) else 0
        if end - at != (14 if deadline_ms else 2) or at[0] or at[1]:
            # A task that has failed or was snoozed before, or a record that is cut.
            leases.append(any_lease(row))
            continue

        at = <const uint8_t*>PyBytes_AS_STRING(record)
        head, created_ms, first_due_ms, options, packed_policy = COMPACT_HEAD_BYTES, 0, 0, b"", b""
        if at[0] == WITH_OPTIONS and size >= OPTIONS_HEAD_BYTES:
            created_ms, packed_policy = number(at + 9, 8), at[25 : 25 + POLICY_BYTES]
            first_due_ms = number(at + 17, 8)
            head = OPTIONS_HEAD_BYTES + number(at + OPTIONS_HEAD_BYTES - 2, 2)
            options = record[OPTIONS_HEAD_BYTES:head]
        elif at[0] >= COMPACT:
            created_ms = number(at + 1, 5) | <uint64_t>(at[11] >> 4) << 40
            first_due_ms = created_ms + number(at + 12, 5)
            own_number = at[0] % HAS_HEADERS
            if own_number == OWN_POLICY:
                head += POLICY_BYTES
                packed_policy = record[COMPACT_HEAD_BYTES:head]
            else:
                packed_policy = policies[own_number * POLICY_BYTES : (own_number + 1) * POLICY_BYTES]
        headers = NO_HEADERS
        if at[0] == WITH_OPTIONS or at[0] >= COMPACT + HAS_HEADERS:
            headers_size = min(number(at + head, 4), <uint64_t>size) if size >= head + 4 else size
            head += 4
            try:
                if headers_size:
                    headers = unpack_headers(record[head : head + headers_size])
            except Exception:
                # The full path says what is wrong.
                headers_size = size
            head += headers_size
        if head > size or len(packed_policy) != POLICY_BYTES or (options and not options_of(options)):
            leases.append(any_lease(row))
            continue
        if packed_policy != last_policy:
            policy, last_policy = unpack_policy(packed_policy), packed_policy
        payload = <bytes>at[head:size]

        at = <const uint8_t*>PyBytes_AS_STRING(state)
        token = <bytes>at[STATE_HEAD_BYTES + 1 : STATE_HEAD_BYTES + 1 + at[STATE_HEAD_BYTES]]
        task = new(Task, (
            topic,
            text_of(packed),
            LEASED,
            number(at + 2, 8),
            number(at + 10, 8),
            number(at + 18, 4),
            number(at + 22, 4),
            number(at + 26, 4),
            number(at + 30, 8),
            number(at + 38, 8),
            "",
            0,
            created_ms,
            expiry_ms,
            headers,
            policy,
            payload,
            size - head,
            options,
            deadline_ms,
            "",
            at[STATE_HEAD_BYTES - 1] == FOLLOWED,
            NO_RESULT,
            None,
            is_marked,
            0 if first_due_ms == number(at + 30, 8) else first_due_ms,
        ))
        leases.append(new(Leased, (
            task, token, expiry_ms, receipt, max_run_ms, is_limited, topic_attempts
        )))
    return leases


def reply_bytes(leases):
    cdef int64_t contents = 0, envelopes = 0, payload_size
    cdef Py_ssize_t id_size, error_size, reason_size
    cdef int64_t envelope = ENVELOPE_BYTES
    for lease in leases:
        task = (<tuple>lease)[0]
        PyUnicode_AsUTF8AndSize((<tuple>task)[1], &id_size)
        PyUnicode_AsUTF8AndSize((<tuple>task)[10], &error_size)
        PyUnicode_AsUTF8AndSize((<tuple>task)[20], &reason_size)
        payload_size = (<tuple>task)[17]
        headers = (<tuple>task)[14]
        contents += payload_size + (len(pack_headers(headers)) if headers else 0)
        envelopes += envelope + id_size + error_size + reason_size + len(<bytes>(<tuple>task)[18])
    return contents, envelopes


def settlement_arguments(items):
    cdef list args = []
    for item in items:
        id, token = <tuple>item
        args.append(packed_id(id))
        args.append(token)
    return args


def settled_outcomes(items, results, state, receipt, refuse):
    cdef list outcomes = []
    for item, result in zip(items, results):
        status, revision = result
        if status == b"OK":
            outcomes.append(new(Outcome, (new(Changed, (state, revision, 0)), None, receipt)))
        else:
            outcomes.append(refuse(item, result))
    return outcomes
