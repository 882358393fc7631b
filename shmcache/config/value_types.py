"""Types of options that may be written as text."""

from typing import Annotated

from pydantic import BeforeValidator

from ..option_values import parse_duration, parse_list, parse_seconds, parse_size, parse_time

Duration = Annotated[int, BeforeValidator(parse_duration)]
Seconds = Annotated[int, BeforeValidator(parse_seconds)]
Moment = Annotated[int, BeforeValidator(parse_time)]
Size = Annotated[int, BeforeValidator(parse_size)]
TextList = Annotated[tuple[str, ...], BeforeValidator(parse_list)]
