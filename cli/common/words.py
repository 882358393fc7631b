"""Commands whose arguments are data: a value may begin with a dash, and options may stand behind it."""

from typing import Any

import typer

from ..data.arguments import BadOption, divided
from .spellings import Rewriting


class DataCommand(Rewriting):
    """A command that takes data as its arguments."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options = {
            flag: not getattr(option, "is_flag", False)
            for option in self.get_params(ctx)
            if option.param_type_name == "option"
            for flag in (*option.opts, *option.secondary_opts)
        }
        try:
            own, data = divided(str(self.name), args, options)
        except BadOption as error:
            raise typer.BadParameter(str(error)) from None
        return super().parse_args(ctx, [*own, "--", *data] if data else own)
