"""The reasons of errors from earlier servers, which do not send the field `reason` with all of them."""

from typing import Final

_REASONS: Final = (
    ("ERR", "Function not found", "no_function"),
    ("ERR", "Bad data format", "bad_payload"),
    ("ERR", "no such key", "no_key"),
    ("LIMIT", "(outstanding_per_", "outstanding"),
    ("NOTDURABLE", "executed in memory", "in_memory"),
    ("OUTCOMEUNKNOWN", " has exited; ", "worker_exited"),
    ("READONLY", "replica", "replica"),
)


def reason_in(code: str, message: str) -> str:
    if code == "ERR" and message.startswith("Library ") and message.endswith(" already exists"):
        return "library_exists"
    return next((reason for known, words, reason in _REASONS if code == known and words in message), "")
