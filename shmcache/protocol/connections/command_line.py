"""Hides the passwords in this process's command line, which every user of the host can read."""

import re
import sys
from typing import Final

_OPTION: Final = re.compile(r"--[\w-]*password")
_IN_URL: Final = re.compile(r"(://[^/:@]*:).+(?=@)|([?&]password=)[^&]+")


def without_passwords(words: list[str]) -> list[str]:
    found = []
    for before, word in zip(["", *words], words, strict=False):
        name, equals, _ = word.partition("=")
        if _OPTION.fullmatch(before):
            found.append("***")
        elif equals and _OPTION.fullmatch(name):
            found.append(f"{name}=***")
        else:
            found.append(_IN_URL.sub(r"\1\2***", word))
    return found


def hide_passwords() -> None:
    if (shown := without_passwords(sys.orig_argv)) != sys.orig_argv:
        import setproctitle

        setproctitle.setproctitle(" ".join(shown))
