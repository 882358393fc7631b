"""`python old_kernel.py PROGRAM ...` runs a program without the system calls that Linux 5.1 to 5.9 added.

A seccomp filter makes them fail, as an old kernel or an old container runtime does. Children inherit it.
"""

import ctypes
import errno
import os
import struct
import sys

PIDFD_SEND_SIGNAL, PIDFD_OPEN, CLOSE_RANGE = 424, 434, 436
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, FAIL = 0x7FFF0000, 0x00050000
PR_SET_NO_NEW_PRIVS, PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 38, 22, 2


def exec_filtered(calls, action, command):
    steps = [(LOAD, 0, 0, 0)]
    for call in calls:
        steps += [(JUMP_IF_EQUAL, 0, 1, call), (RETURN, 0, 0, action)]
    steps.append((RETURN, 0, 0, ALLOW))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    prctl, word = ctypes.CDLL(None).prctl, ctypes.c_ulong
    assert prctl(PR_SET_NO_NEW_PRIVS, word(1), word(0), word(0), word(0)) == 0
    assert prctl(PR_SET_SECCOMP, word(SECCOMP_MODE_FILTER), program) == 0
    os.execv(command[0], command)


if __name__ == "__main__":
    exec_filtered((PIDFD_SEND_SIGNAL, PIDFD_OPEN, CLOSE_RANGE), FAIL | errno.ENOSYS, sys.argv[1:])
