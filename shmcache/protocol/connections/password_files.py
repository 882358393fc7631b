"""The password in a file.

Like a key file, the file may have blank lines and comment lines.
Unlike a key, a password can contain any character, so its own line is never trimmed.
"""

import os
from pathlib import Path

from ...errors import ConfigError
from ...limits import RESP_SECRET_BYTES_MAX
from ..files import decode_text


def password_in(text: str) -> str:
    """Empty unless exactly one line can be the password."""
    lines = text.strip("\n").split("\n")
    if len(lines) > 1:
        lines = [line for line in lines if line.strip()]
    if len(lines) > 1:
        lines = [line for line in lines if not line.lstrip().startswith("#")]
    return lines[0] if len(lines) == 1 else ""


def _oddity(password: str) -> str:
    if password != password.strip():
        return "begins or ends with white space"
    if not password.isprintable():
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
            password = password_in(decode_text(file.read(RESP_SECRET_BYTES_MAX), path))
    except OSError, ConfigError:
        return ""
    oddity = _oddity(password) if password else "is not a single line"
    return oddity and f"the password in {path} {oddity}, and is used exactly as written"
