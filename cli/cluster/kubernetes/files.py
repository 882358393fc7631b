"""The files that go into the Secrets."""

import os
import secrets
import sys
from pathlib import Path

from shmcache.errors import ConfigError
from shmcache.limits import KUBERNETES_FILE_BYTES_MAX, RESP_SECRET_BYTES_MAX
from shmcache.protocol.connections import curve
from shmcache.protocol.connections.password_files import password_in, password_warning
from shmcache.protocol.files import decode_text


def read_file(path: Path, errors: str = "strict") -> bytes:
    """The bytes of a text file, unless a pod would refuse their encoding."""
    with open(path, "rb") as file:
        content = file.read(KUBERNETES_FILE_BYTES_MAX + 1)
    if len(content) > KUBERNETES_FILE_BYTES_MAX:
        raise ConfigError(f"{path} has more than {KUBERNETES_FILE_BYTES_MAX} bytes")
    decode_text(content, path, errors)
    return content


def read_password(path: Path) -> bytes:
    """Without a byte-order mark or line end, because applications send the Secret's bytes."""
    content = read_file(path)
    if not content.strip(b"\r\n"):
        raise ConfigError(f"{path} is empty")
    password = password_in(decode_text(content, path)).encode()
    if not 0 < len(password) <= RESP_SECRET_BYTES_MAX:
        raise ConfigError(f"{path} must hold one line of at most {RESP_SECRET_BYTES_MAX} bytes")
    if warning := password_warning(path):
        print(f"shmcache: warning: {warning}", file=sys.stderr)
    return password


def read_public_keys(path: Path) -> bytes:
    """A directory or a list, as one list."""
    return b"".join(key + b"\n" for key in curve.load_allowed(path))


def own_files(directory: Path) -> dict[str, bytes]:
    """Existing ones are kept: pods with a new node key could not talk to the running ones."""
    for name in ("node", "client"):
        secret, public = directory / f"{name}.key", directory / f"{name}.pub"
        if not secret.exists() and not public.exists():
            curve.generate(directory, name)
            if name == "node":
                advice = "a cluster that already runs needs the directory that it was created with"
                print(f"shmcache: created new keys in {directory}; {advice}", file=sys.stderr)
        if curve.load_keypair(secret).public != curve.public_key(public):
            raise ConfigError(f"{directory}: {name}.key and {name}.pub are not a pair")
    if not (directory / "password").exists():
        with open(os.open(directory / "password", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
            file.write(secrets.token_hex(24))
    files = {
        name: read_file(directory / name) for name in ("node.key", "node.pub", "client.key", "client.pub")
    }
    return files | {"password": read_password(directory / "password")}
