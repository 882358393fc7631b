"""`python -m shmcache.server [--option value ...]`: a server without the command line tool."""

import sys

from ..config import load
from ..errors import ConfigError
from ..protocol.connections.command_line import hide_passwords
from . import run
from .common import exit_codes


def _arguments(words: list[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for word in words:
        name, equals, value = word.removeprefix("--").partition("=")
        found[name.replace("-", "_")] = value if equals else "true"
    return found


if __name__ == "__main__":
    hide_passwords()
    try:
        arguments = _arguments(sys.argv[1:])
        config_file = arguments.pop("config", None)
        config = load(arguments, config_file)
    except ConfigError as error:
        print(f"shmcache: {error}", file=sys.stderr)
        sys.exit(exit_codes.BAD_CONFIG)
    sys.exit(run(config))
