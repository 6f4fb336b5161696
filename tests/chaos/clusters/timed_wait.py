"""A program that waits as a thread does for Python's GIL, and prints how many seconds that took."""

import ctypes
import time

WAIT_S = 0.2


def main():
    libc = ctypes.CDLL(None)
    attributes, condition, mutex = (ctypes.create_string_buffer(256) for _ in range(3))
    libc.pthread_condattr_init(attributes)
    libc.pthread_condattr_setclock(attributes, time.CLOCK_MONOTONIC)
    libc.pthread_cond_init(condition, attributes)
    libc.pthread_mutex_lock(mutex)
    began_ns = time.monotonic_ns()
    deadline = (ctypes.c_long * 2)(*divmod(began_ns + round(WAIT_S * 1e9), 10**9))
    libc.pthread_cond_timedwait(condition, mutex, deadline)
    print((time.monotonic_ns() - began_ns) / 1e9)


if __name__ == "__main__":
    main()
