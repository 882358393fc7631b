"""Structured logs on stderr, the same from every process of an instance."""

import logging
import os
import resource
import sys
import time
from typing import Any

# structlog takes rich along if it is there, for coloured tracebacks. That is a third of the CPU time that a worker needs
# to start (0.36 s instead of 0.55 s without), so only a terminal gets them.
_without_rich = "rich" not in sys.modules and not sys.stderr.isatty()
if _without_rich:
    sys.modules["rich"] = None  # type: ignore[assignment]
try:
    import structlog
finally:
    if _without_rich:
        del sys.modules["rich"]

from ...limits import DENIAL_LOG_S  # noqa: E402
from ...protocol.shown import shown  # noqa: E402
from .systemd import is_journal, with_priority  # noqa: E402


def configure_logs(level: str, form: str) -> None:
    """Set up structlog for this process. `form` is auto (console on a terminal), console or json."""
    console = form == "console" or (form == "auto" and sys.stderr.isatty())
    renderer: Any = structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty()) if console else structlog.processors.JSONRenderer()
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            *([_as_text] if console else []),
            renderer,
            *([_for_journal] if is_journal(sys.stderr) else []),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        # One write per line: `print` sends the line end separately, and processes share stderr.
        logger_factory=structlog.WriteLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )


def _for_journal(_logger: Any, method: str, text: Any) -> str:
    return with_priority(method, text)


def _as_text(_logger: Any, _method: str, event: Any) -> dict[str, Any]:
    """Structlog prints text values as they are, and names of clients are among them. Only tracebacks have several lines."""
    return {name: shown(value, keep="\n\t" if name in ("exception", "stack") else "") if isinstance(value, str) else value for name, value in event.items()}


_said_at = float("-inf")


def say_unaccepted(reason: str) -> None:
    """Log, once a second at most, that somebody wanted to connect and could not."""
    global _said_at
    now = time.monotonic()
    if now - _said_at >= DENIAL_LOG_S:
        _said_at = now
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        logger(pid=os.getpid()).warning("connections cannot be accepted", reason=reason, descriptors_max=soft)


def logger(**fields: Any) -> Any:
    """A logger that adds `fields` to every line."""
    return structlog.get_logger(**fields)
