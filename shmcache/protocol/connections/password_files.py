"""The password in a file.

Like a key file, the file may have a byte-order mark, UTF-16, any line ends, blank lines and comment lines.
Unlike a key, a password can contain any character, so its own line is never trimmed.
"""

import os
from pathlib import Path

from ...errors import ConfigError
from ...limits import RESP_SECRET_BYTES_MAX
from ...text_files import decoded, encoding_of


def password_in(data: bytes) -> str:
    """Empty unless exactly one line can be the password."""
    try:
        lines = decoded(data, "", "surrogateescape").strip("\n").split("\n")
    except ConfigError:
        return ""
    if len(lines) > 1:
        lines = [line for line in lines if line.strip()]
    if len(lines) > 1:
        lines = [line for line in lines if not line.lstrip().startswith("#")]
    return lines[0] if len(lines) == 1 else ""


def accepted_passwords(data: bytes) -> list[str]:
    """The passwords of a Redis port, the intended one first.

    A client may send the bytes of a one-line file, byte-order mark included, so these are always valid.
    """
    verbatim = data.decode("utf-8", "surrogateescape").removesuffix("\n").removesuffix("\r")
    if "\n" in verbatim:
        found = [password_in(data)]
    else:
        found = [verbatim] if encoding_of(data) == "utf-8" else [password_in(data), verbatim]
    return list(filter(None, found))


def _oddity(password: str) -> str:
    if password != password.strip():
        return "begins or ends with white space"
    if not password.encode(errors="replace").decode().isprintable():
        return "has an invisible character"
    if len(password) > 1 and password[0] == password[-1] and password[0] in "\"'":
        return "is enclosed in quotes"
    return "looks like a comment" if password.startswith("# ") else ""


def password_warning(path: Path | str) -> str:
    """Why the password may not be the intended one; empty if nothing is odd. It never quotes the password."""
    # A pipe can be read only once.
    if not os.path.isfile(path):
        return ""
    try:
        with open(path, "rb") as file:
            passwords = accepted_passwords(file.read(RESP_SECRET_BYTES_MAX))
    except OSError:
        return ""
    oddity = _oddity(passwords[0]) if passwords else "is not a single line"
    return oddity and f"the password in {path} {oddity}, and is used exactly as written"
