# What other modules of this folder use of _store.pyx.

from libc.stdint cimport uint8_t, uint64_t

cdef object packed_id(id)
cdef list options_of(bytes block)


cdef inline uint64_t number(const uint8_t* at, int size) noexcept nogil:
    cdef uint64_t value = 0
    cdef int position
    for position in range(size):
        value = value << 8 | at[position]
    return value
