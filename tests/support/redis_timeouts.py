"""redis-py 8 gives up after 5 s, and repeats the command. On a busy host, that would run a write twice."""

import importlib.util
import inspect


def remove_default_timeout() -> None:
    """For this process. A test that needs a timeout passes its own."""
    if importlib.util.find_spec("redis") is None:
        return
    import redis.asyncio

    kinds = [redis.connection.UnixDomainSocketConnection, redis.asyncio.RedisCluster]
    for package in (redis, redis.asyncio):
        kinds += [package.Redis, package.connection.AbstractConnection]
    for kind in kinds:
        function = inspect.unwrap(kind.__init__)
        if "socket_timeout" in (function.__kwdefaults__ or ()):
            function.__kwdefaults__["socket_timeout"] = None
        elif defaults := function.__defaults__:
            names = function.__code__.co_varnames[: function.__code__.co_argcount][-len(defaults) :]
            pairs = zip(names, defaults, strict=True)
            function.__defaults__ = tuple(None if name == "socket_timeout" else one for name, one in pairs)
