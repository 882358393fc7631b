"""Lets the engine use the sockets of pyzmq's libzmq (engine/protocol/src/zmq.rs)."""

import sys
from functools import cache

from ..._engine import load_libzmq

HIDDEN = "this build of pyzmq hides libzmq's functions: install pyzmq's wheel"


@cache
def is_native() -> bool:
    """False if pyzmq's extension module hides the functions of libzmq."""
    import zmq.backend

    module = sys.modules[zmq.backend.Socket.__module__]
    return load_libzmq(module.__file__ or "")
