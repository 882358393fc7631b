"""Wraps help texts only at spaces, so that `allkeys-lru` and `--data-dir` stay whole."""

from typing import Any, Final

_HYPHEN: Final = "\N{NON-BREAKING HYPHEN}"


class WholeWords:
    """A mixin for commands and groups."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        write_rows, write_text = formatter.write_dl, formatter.write_text
        formatter.write_text = lambda text: write_text(text.replace("-", _HYPHEN))
        formatter.write_dl = lambda rows, **layout: write_rows(
            [(term, text.replace("-", _HYPHEN)) for term, text in rows], **layout
        )
        super().format_help(ctx, formatter)  # type: ignore[misc]
        formatter.buffer[:] = [text.replace(_HYPHEN, "-") for text in formatter.buffer]
