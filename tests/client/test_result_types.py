"""`typed.pyi` is current, and each of its signatures gives the type that the command really returns."""

import inspect
import runpy
import typing
from datetime import datetime
from pathlib import Path
from types import UnionType
from typing import Any

import pytest

import shmcache
from shmcache.client.commands.stream_methods import Entry
from shmcache.client.core import ClientCore
from shmcache.errors import ResponseError
from tests.support.instance import running_instance

ROOT = Path(__file__).resolve().parents[2]
GENERATOR = runpy.run_path(str(ROOT / "scripts/client_types.py"))
COMMANDS = GENERATOR["commands"](ClientCore)

LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"
KEYS = {"hash": "h", "list": "l", "set": "s", "zset": "z", "geo": "g", "stream": "x", "value": "l"}
"""The key for a module's commands. The others get the string `k`."""
KEY_PARAMETERS = "name key key1 key2 keys src source first_list names".split()
ARGUMENTS = {
    **dict.fromkeys("value values member place1 place2 refvalue fields args message channel".split(), "1"),
    **dict.fromkeys("shard_channel sources groupname consumername".split(), "1"),
    **dict.fromkeys("dest dst destination second_list store store_dist".split(), "new"),
    **dict.fromkeys("count number numkeys num_keys bit amount db longitude latitude radius".split(), 1),
    **dict.fromkeys("start offset index min max stamp ttl min_idle_time num_replicas".split(), 0),
    **dict.fromkeys("time time_ms seconds_left ms_left end".split(), 100),
    **dict.fromkeys(["id", "ids"], "1-1"),
    "when": 2**32,
    "timeout": 0.001,
    "mapping": {"1": 2},
    "members": ["1", "missing"],
    "message_ids": ["1-1"],
    "streams": {"x": 0},
    "direction": "LEFT",
    "get": ["missing*"],
}
"""For required parameters and options, by name."""
SPECIAL = {
    **{name: {"min": "-", "max": "+"} for name in COMMANDS if "lex" in name and name.startswith("z")},
    **{name: {"min": True} for name in ["zmpop", "bzmpop"]},
    **{name: {"args": "l"} for name in ["lmpop", "blmpop"]},
    **{name: {"member": "1", "radius": 1} for name in ["geosearch", "geosearchstore"]},
    **{name: {"mapping": {"a": 1}} for name in ["hset", "hsetex"]},
    **{name: {"timeout": 0.001} for name in ["blpop", "brpop", "brpoplpush", "bzpopmin", "bzpopmax"]},
    "bitfield_ro": {"encoding": "u8"},
    "bitop": {"operation": "NOT"},
    "client_setname": {"name": "me"},
    "config_set": {"name": "maxmemory-policy", "value": "allkeys-lru", "args": None},
    "function_delete": {"library": "lib"},
    "function_load": {"code": LIBRARY, "replace": True},
    "geoadd": {"values": [1, 1, "1"]},
    "info": {"args": None},
    "linsert": {"where": "BEFORE"},
    "object": {"infotype": "encoding"},
    "pfadd": {"name": "new"},
    "script_exists": {"shas": "0" * 40},
    "script_load": {"script": "return 1"},
    "wait": {"timeout": 1},
    "waitaof": {"num_local": 0, "timeout": 1},
    "xadd": {"fields": {"a": 1}},
    "xgroup_create": {"groupname": "new"},
    "xpending_range": {"min": "-", "max": "+"},
    "xtrim": {"maxlen": 0},
}


def test_the_stub_is_current():
    stub = (ROOT / "shmcache/client/typed.pyi").read_text()
    is_current = GENERATOR["stub"]() == stub
    assert is_current, "run: python scripts/client_types.py > shmcache/client/typed.pyi"


def test_every_command_declares_its_result():
    public = {name for name in dir(ClientCore) if not name.startswith("_")}
    methods = {name for name in public if inspect.isfunction(inspect.getattr_static(ClientCore, name))}
    assert methods - COMMANDS.keys() == {"with_options"}


def has_type(value: Any, kind: Any) -> bool:
    """Exactly: a bool is no int, and an int is no float."""
    origin, parts = typing.get_origin(kind), typing.get_args(kind)
    if origin in (UnionType, typing.Union):
        return any(has_type(value, part) for part in parts)
    if type(value) is not (origin or kind):
        return kind is Any
    if origin is tuple:
        return len(value) == len(parts) and all(map(has_type, value, parts))
    if origin is dict:
        return all(has_type(pair, tuple[parts]) for pair in value.items())
    return not parts or all(has_type(item, parts[0]) for item in value)


def fill(client: shmcache.Client) -> None:
    pipe = client.pipeline().set("k", 1).hset("h", mapping={"1": 1, "h": 1}).rpush("l", 1, 2).sadd("s", 1)
    pipe.zadd("z", {"1": 0}).geoadd("g", [1, 1, "1"]).xadd("x", {"a": 1}, "1-1").xgroup_create("x", "1", 0)
    pipe.xreadgroup("1", "1", {"x": ">"}).execute()


def call(client: shmcache.Client, name: str, parameters: list[inspect.Parameter], special: dict[str, Any]):
    """With a value for each parameter that has no default."""
    home = next(base for base in reversed(ClientCore.__mro__) if name in vars(base))
    key = KEYS.get(home.__name__.removesuffix("Methods").lower(), "k")
    values = dict.fromkeys(KEY_PARAMETERS, key) | ARGUMENTS | special
    positional, named = [], {}
    for each in parameters[1:]:
        if each.default is not each.empty:
            named |= {each.name: special[each.name]} if each.name in special else {}
        elif (value := each.annotation == "Literal[True]" or values[each.name]) is None:
            continue
        elif each.kind is each.KEYWORD_ONLY:
            named[each.name] = value
        else:
            positional.append(value)
    result = getattr(client, name)(*positional, **named)
    return result.get("u8", 0).execute() if name == "bitfield" else result


@pytest.mark.slow
def test_results_have_the_declared_types(tmp_path):
    """Each overload, with and without `decode_responses`, on keys that exist and on missing ones."""
    wrong = []
    with (
        running_instance(workers=1, memory="64MB", channels=True, data_dir=str(tmp_path)) as instance,
        shmcache.connect(instance.url) as raw,
        shmcache.connect(instance.url, decode_responses=True) as decoding,
        raw.pubsub() as subscriber,
    ):
        subscriber.subscribe("1")
        subscriber.ssubscribe("1")
        fill(raw)
        raw.function_load(LIBRARY)
        special = SPECIAL | {
            "restore": {"name": "new", "value": raw.dump("k")},
            "function_restore": {"payload": raw.function_dump(), "policy": "REPLACE"},
        }
        for name, command in COMMANDS.items():
            for parameters, result in GENERATOR["overloads"](command):
                if result == "Any":
                    continue
                for client, data, is_filled in [
                    (raw, bytes, True),
                    (decoding, str, True),
                    (raw, bytes, False),
                ]:
                    raw.flushall()
                    if is_filled:
                        fill(raw)
                        raw.function_load(LIBRARY, replace=True)
                    kind = eval(result, {"Any": Any, "Data": data, "Entry": Entry, "datetime": datetime})
                    try:
                        value = call(client, name, parameters, special.get(name, {}))
                    except Exception as error:
                        if is_filled or not isinstance(error, ResponseError):
                            wrong.append((name, result, data, error))
                    else:
                        if not has_type(value, kind):
                            wrong.append((name, result, data, value))
    assert not wrong, "\n".join(map(str, wrong))
