"""The commands of `bench against --pipelines large`, on 200 collections of 1,000 elements of each type.

No row changes the size of a collection for long, so all rows can be repeated in any order.
"""

import random
from collections.abc import Iterator
from typing import Final

Pipeline = list[list[str]]

COLLECTIONS: Final = 200
ELEMENTS: Final = 1000
_PIPELINES: Final = 60
"""A row repeats after so many, which have touched more pages than the CPU's second cache holds."""
_FILL: Final = (
    "SET string{key}:{old} {value}",
    "HSET hash{key} {old} {value}",
    "SADD set{key} {old}",
    "ZADD zset{key} {score} {old}",
    "ZADD long{key} {score} {old}{old}{old}",
    "ZADD equal{key} 0 {old}",
    "ZADD queue{key} {score} {old}",
    "RPUSH list{key} {value}",
    "XADD stream{key} * field {value}",
)
_ROWS: Final = {
    "GET": ["GET string{key}:{old}"],
    "SET": ["SET string{key}:{old} {value}"],
    "HGET": ["HGET hash{key} {old}"],
    "SISMEMBER": ["SISMEMBER set{key} {old}"],
    "ZSCORE": ["ZSCORE zset{key} {old}"],
    "ZRANK": ["ZRANK zset{key} {old}"],
    "HSET": ["HSET hash{key} {old} {value}"],
    "HSET and HDEL": ["HSET hash{key} {new} {value}", "HDEL hash{key} {new}"],
    "SADD of an old member": ["SADD set{key} {old}"],
    "SADD and SREM": ["SADD set{key} {new}", "SREM set{key} {new}"],
    "ZINCRBY": ["ZINCRBY zset{key} {step} {old}"],
    "ZINCRBY, 36 bytes": ["ZINCRBY long{key} {step} {old}{old}{old}"],
    "ZADD and ZREM, equal scores": ["ZADD equal{key} 0 {new}", "ZREM equal{key} {new}"],
    "ZADD and ZPOPMIN": ["ZADD queue{key} 0 {new}", "ZPOPMIN queue{key}"],
    "RPUSH and LPOP": ["RPUSH list{key} {value}", "LPOP list{key}"],
    "XADD with MAXLEN": [f"XADD stream{{key}} MAXLEN {ELEMENTS} * field {{value}}"],
}


def _words(chance: random.Random, key: int, element: int) -> dict[str, object]:
    return {
        "key": key,
        "old": f"{element:012}",
        "new": f"{chance.randrange(ELEMENTS):012}+",
        "value": f"{chance.getrandbits(32):012}",
        "score": chance.randrange(10**6),
        "step": chance.randrange(10**5),
    }


def fill() -> Iterator[Pipeline]:
    chance = random.Random(0)
    for element in chance.sample(range(ELEMENTS), ELEMENTS):
        all_words = [_words(chance, key, element) for key in range(COLLECTIONS)]
        yield [line.format_map(words).split() for words in all_words for line in _FILL]


def rows(commands: int) -> dict[str, list[Pipeline]]:
    """Pipelines of so many commands. The second command of a row undoes the first, half a pipeline later."""
    chance = random.Random(1)

    def pipeline(lines: list[str], number: int) -> Pipeline:
        # Each element comes twice in a round, with different values, so that every write changes it.
        places = random.Random(number % (_PIPELINES // 2))
        all_words = [
            _words(chance, places.randrange(COLLECTIONS), places.randrange(ELEMENTS))
            for _ in range(commands // len(lines))
        ]
        return [line.format_map(words).split() for line in lines for words in all_words]

    return {name: [pipeline(lines, number) for number in range(_PIPELINES)] for name, lines in _ROWS.items()}
