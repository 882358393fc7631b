"""`shmcache keys`: make, show and authorize CURVE keys (docs/operations/security.md); make keys for data on disk (docs/operations/persistence.md)."""

from pathlib import Path
from typing import Annotated, Any

import typer

from shmcache.protocol.shown import shown

from .common.spellings import Rewriting

Authorized = Annotated[
    Path,
    typer.Option(
        "--authorized",
        envvar="SHMCACHE_AUTHORIZED",
        help="Authorized keys: a directory of .pub files, or a file with KEY NAME lines.",
    ),
]

keys = typer.Typer(no_args_is_help=True, help="Manage CURVE keys and keys for encryption at rest.")


class _KeyCommand(Rewriting):
    """A public key has 40 characters and may begin with dashes. Its letters are not options such as `-h`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        valued = {flag for one in self.get_params(ctx) if not getattr(one, "is_flag", False) for flag in one.opts if flag[0] == "-"}
        for at, (before, word) in enumerate(zip(["", *args], args, strict=False)):
            if len(word) == 40 and word[0] == "-" and "--" not in args and valued.isdisjoint((before, word.partition("=")[0])):
                return super().parse_args(ctx, [*args[:at], *args[at + 1 :], "--", word])
        return super().parse_args(ctx, args)


def register(app: typer.Typer) -> None:
    app.add_typer(keys, name="keys")


@keys.command()
def generate(
    name: Annotated[
        str, typer.Argument(help="Name of the key pair: NAME.key is secret, NAME.pub is public.")
    ] = "",
    folder: Annotated[Path, typer.Option("--folder", help="Directory for the key files.")] = Path(),
    data: Annotated[
        Path | None, typer.Option("--data", metavar="FILE", help="Instead of a key pair, write a key for encryption at rest (--data-key-file).")
    ] = None,
) -> None:
    """Generate a CURVE key pair or a data encryption key. Existing files are never overwritten."""
    if (data is None) == (not name):
        raise typer.BadParameter("give either a NAME for a key pair, or --data FILE for a data key")
    if data is not None:
        from shmcache.persistence.encryption import generate_key_file

        print(f"{data}  secret, key {generate_key_file(data)}: back it up; the data cannot be read without it")
        return
    from shmcache.protocol.connections import curve

    secret, public = curve.generate(folder, name)
    print(f"{secret}  secret: only for the hosts that use this key pair\n{public}  {curve.public_key(public).decode()}")


@keys.command(cls=_KeyCommand, context_settings={"ignore_unknown_options": True})
def show(
    file: Annotated[str, typer.Argument(help="A .key or .pub file.")],
    url: Annotated[bool, typer.Option("--url", help="URL-encode the key, for ?server_key=...")] = False,
) -> None:
    """Print the public key in a key file."""
    from urllib.parse import quote

    from shmcache.protocol.connections.curve import public_key

    key = public_key(file).decode()
    print(quote(key, safe="") if url else key)


@keys.command(cls=_KeyCommand, context_settings={"ignore_unknown_options": True})
def authorize(
    key: Annotated[
        str, typer.Argument(metavar="PUBLICKEY|FILE", help="A public key, or a file that contains it.")
    ],
    name: Annotated[str, typer.Option("--name", help="Name of the client that owns the key.")],
    authorized: Authorized,
) -> None:
    """Authorize a client's public key. A running server applies the change within a second."""
    from shmcache.protocol.connections import curve

    print(f"{curve.authorize(authorized, curve.public_key(key), name)}: {name} may connect")


@keys.command("list")
def list_(authorized: Authorized) -> None:
    """List the authorized keys, one KEY NAME pair per line."""
    from shmcache.protocol.connections.curve import load_allowed

    for key, name in load_allowed(authorized).items():
        print(f"{key.decode()} {shown(name)}")
