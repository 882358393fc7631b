"""`shmcache replicas | replicate | promote | demote | switchover | verify`: one instance among others."""

import json
from typing import Annotated, Any

import typer

from .instance import Instance
from .options import Json, Timeout

Address = Annotated[str, typer.Argument(help="The primary's --listen address, tcp://HOST:PORT.")]


def register(app: typer.Typer) -> None:
    for command in (replicas, replicate, promote, demote, switchover, verify):
        app.command(command.__name__)(command)


def relay_call(name: str, call: str, arguments: dict[str, Any] | None = None, timeout: float = 5.0, *, start: bool = False) -> Any:
    """A control call to the relay of an instance on this host; with `start` the relay is started if there is none."""
    from .connection import call_process, start_process

    if start:
        start_process(name, "relay", timeout)
    return call_process(name, "relay", call, arguments, timeout)


def replicas(name: Instance = "default", as_json: Json = False, timeout: Timeout = 5.0) -> None:
    """Show the replication role, and each link's state, lag and last error. For Prometheus, use `serve --metrics`."""
    found = relay_call(name, "replicas", timeout=timeout)
    print(json.dumps(found, indent=1) if as_json else as_text(found))


def as_text(found: dict[str, Any]) -> str:
    """The relay's state in a few lines."""
    from shmcache.config import format_size
    from shmcache.protocol.shown import shown

    lines = [
        f"{found['instance']}: {found['role']}, epoch {found['epoch']}, {found['shards']} shard(s)"
        + (", writes paused for a switchover" if found["paused"] else "")
        + (f", dropped {found['lost_writes']} writes that were never replicated" if found["lost_writes"] else "")
    ]
    for link in found["links"]:
        lag = "unknown" if link["lag_ms"] is None else f"{link['lag_ms']} ms"
        lines.append(
            f"  follows {shown(link['upstream'])}  {link['state']}  behind {lag}, {format_size(link['lag_bytes'])}  "
            f"gaps {link['gaps']}" + (f"  last error: {shown(link['last_error'])}" if link["last_error"] else "")
        )
    for replica in found["replicas"]:
        state = "connected" if replica["connected"] else f"silent for {replica['silent_ms'] / 1000:.1f} s"
        lines.append(
            f"  replica {shown(replica['name'])}  {state}  behind {replica['lag_ms']} ms, "
            f"{replica['lag_records']} records, {format_size(replica['lag_bytes'])}  {shown(replica['router'])}"
        )
    return "\n".join(lines)


def replicate(primary: Address, name: Instance = "default", timeout: Timeout = 30.0) -> None:
    """Make a running instance a replica of another."""
    print(as_text(relay_call(name, "replicate", {"primary": primary}, timeout, start=True)))


def promote(name: Instance = "default", timeout: Timeout = 10.0) -> None:
    """Promote a replica to primary (failover). The former primary becomes its replica once it is reachable."""
    print(as_text(relay_call(name, "promote", timeout=timeout)))


def demote(primary: Address, name: Instance = "default", timeout: Timeout = 10.0) -> None:
    """Make a primary a replica of another instance. Writes that the new primary never received are discarded."""
    print(as_text(relay_call(name, "demote", {"primary": primary}, timeout, start=True)))


def switchover(
    to: Annotated[str, typer.Argument(help="Name, id or --listen address of the replica to promote.")],
    name: Instance = "default",
    timeout: Timeout = 20.0,
) -> None:
    """Swap the roles of a primary and one of its replicas without losing writes."""
    from shmcache.protocol.shown import shown

    found = relay_call(name, "switchover", {"to": to}, timeout)
    print(f"the primary is {shown(found['primary'])}, epoch {found['epoch']}")


def verify(
    name: Instance = "default",
    against: Annotated[str | None, typer.Option("--against", help="The other instance's --listen address, tcp://HOST:PORT, with any CURVE keys as URL parameters. Default: this instance's primary.")] = None,
    most: Annotated[int, typer.Option("--most", help="Maximum number of differing keys to list.")] = 20,
    as_json: Json = False,
    timeout: Timeout = 60.0,
) -> None:
    """Compare two instances and list the keys that differ. Exits with 1 if any do."""
    from functools import partial

    from shmcache.errors import ConfigError
    from shmcache.replication.verifying import compare

    from .connection import ControlChannel, open_client, parse_target, raw_replies
    from .reply import quoted

    target = parse_target(against) if against else None
    if target is not None and target.endpoint is None:
        raise ConfigError(f"--against {against}: expected the other instance's --listen address, tcp://HOST:PORT")
    status = relay_call(name, "replicas", timeout=timeout)
    followed = status["upstream"] or next((link["upstream"] for link in status["links"]), "")
    address = (target.endpoint if target else None) or followed
    if not address:
        raise ConfigError(f"instance {name!r} is not a replica: specify the other instance with --against")
    # Router and relay of an instance have the same keys.
    with ControlChannel(timeout, target.url if target else None) as channel:
        relay = channel.call(address, "replication")["relay"]
        from shmcache.replication.greeting import reachable

        relay = reachable(relay, address)
        other = channel.call(relay, "replicas")
        with open_client(name, timeout).open() as here, open_client(against or address, timeout).open() as there:
            clients = partial(raw_replies, here), partial(raw_replies, there)
            found = compare(name, other["shards"], lambda call, arguments: channel.call(relay, call, arguments), most, clients)
    if as_json:
        keys = [{"key": d.key.decode("latin-1"), "what": d.what, "slot": d.slot} for d in found.differences]
        print(json.dumps({"against": address, "keys": found.keys, "slots_differing": found.slots_differing, "differences": keys}))
    else:
        print(f"{found.keys} keys here; {found.slots_differing} of 16384 slots differ from {address}")
        for difference in found.differences:
            print(f"  slot {difference.slot}  {quoted(difference.key)}  {difference.what}")
    raise typer.Exit(1 if found.slots_differing else 0)
