"""The `shmcache` command. Modules import what is heavy (rich, pydantic, the client) when a command needs it."""

import sys


def main() -> None:
    """Entry point of the installed command."""
    from .common.outcome import one_line_errors
    from .common.pipe import closable_stdout
    from .data import shortcut

    with closable_stdout():
        with one_line_errors():
            if shortcut.run(sys.argv[1:]):
                return
        from shmcache.protocol.connections.command_line import hide_passwords

        hide_passwords()
        from .app import run

        run()
