"""A resolver for the names `*.test`, in servers and in the test's process.

Each name is a file in the folder TEST_DNS that holds its address. While the file `down` exists, lookups hang.
"""

import os
import socket
import time
from pathlib import Path

_real = socket.getaddrinfo


def getaddrinfo(host, *arguments, **options):
    if not str(host).endswith(".test"):
        return _real(host, *arguments, **options)
    folder = Path(os.environ["TEST_DNS"])
    while (folder / "down").exists():
        time.sleep(0.05)
    try:
        return _real((folder / host).read_text(), *arguments, **options)
    except FileNotFoundError:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None


if __name__ == "sitecustomize":
    socket.getaddrinfo = getaddrinfo
