"""python counter.py LIBRARY MODE PORT...; see test_real_clients.py."""

import asyncio
import importlib
import sys

library, mode, *ports = sys.argv[1:]
addresses = [("127.0.0.1", int(port)) for port in ports]


def like_redis_py():
    module = importlib.import_module(library)
    name = library.capitalize()
    if mode == "sentinel":
        return module.Sentinel(addresses, socket_timeout=5).master_for("s0")
    return getattr(module, f"{name}Cluster" if mode == "cluster" else name)(*addresses[0], socket_timeout=5)


def glide():
    module = importlib.import_module("glide_sync")
    module.Logger.set_logger_config(module.LogLevel.OFF)
    name = "GlideClusterClient" if mode == "cluster" else "GlideClient"
    nodes = [module.NodeAddress(*address) for address in addresses]
    timeouts = getattr(module, f"Advanced{name}Configuration")(connection_timeout=5000)
    config = getattr(module, f"{name}Configuration")(nodes, request_timeout=5000, advanced_config=timeouts)
    return getattr(module, name).create(config)


async def serve(client):
    while key := (await asyncio.to_thread(sys.stdin.readline)).strip():
        try:
            result = client.incr(key)
            print(result if isinstance(result, int) else await result, flush=True)
        except Exception as error:
            print(repr(str(error)), flush=True)


async def main():
    if library != "coredis":
        return await serve(glide() if library == "glide" else like_redis_py())
    coredis = importlib.import_module("coredis")
    if mode == "sentinel":
        locations = [coredis.connection.TCPLocation(*address) for address in addresses]
        async with coredis.Sentinel(locations) as sentinel, sentinel.primary_for("s0") as client:
            return await serve(client)
    async with (coredis.RedisCluster if mode == "cluster" else coredis.Redis)(*addresses[0]) as client:
        return await serve(client)


asyncio.run(main())
