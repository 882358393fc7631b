"""Types of options that may be written as text."""

from typing import Annotated

from pydantic import AfterValidator, BeforeValidator

from ..limits import OPTION_DURATION_S_MAX
from ..option_values import parse_duration, parse_list, parse_seconds, parse_size, parse_time

Duration = Annotated[
    int, BeforeValidator(parse_duration), AfterValidator(lambda ms: min(ms, OPTION_DURATION_S_MAX * 1000))
]
Seconds = Annotated[
    int, BeforeValidator(parse_seconds), AfterValidator(lambda s: min(s, OPTION_DURATION_S_MAX))
]
Moment = Annotated[int, BeforeValidator(parse_time)]
Size = Annotated[int, BeforeValidator(parse_size)]
TextList = Annotated[tuple[str, ...], BeforeValidator(parse_list)]
