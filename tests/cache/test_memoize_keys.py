"""Keys that omit a parameter, hide a value or must not show one; and a `ttl` that depends on the result."""

import asyncio
import math
import re
import threading
import time
from datetime import timedelta

import attrs
import pydantic
import pytest
from pydantic import SecretBytes, SecretStr
from sqlalchemy import make_url

import shmcache
from shmcache.client.routing.projects import current_project
from shmcache.errors import DataError


def advised_key(call):
    with pytest.raises(DataError) as raised:
        call()
    return re.search(r'key="(.*)"', str(raised.value))[1]


def test_the_advised_key_names_all_parameters(local, caplog):
    class User:
        id = 1

        def orders(self, year, *states, session=None, limit=10, **filters):
            return year, states, limit, filters

        def count(cls, year): ...

    key = advised_key(lambda: local.memoize(ignore=["session"])(User.orders))
    assert key == "orders:{self.id}:{year}:{states}:{limit}:{filters}"
    orders = local.memoize(key=key, ignore=["session"])(User.orders)
    for args, kwargs in [
        ((2020,), {}),
        ((2021,), {}),
        ((2021, "open"), {}),
        ((2021,), {"limit": 1}),
        ((2021,), {"a": 1}),
    ]:
        assert orders(User(), *args, **kwargs) == User().orders(*args, **kwargs)
    assert not caplog.records
    assert advised_key(lambda: local.memoize(User.count)) == "count:{cls.__name__}:{year}"
    assert advised_key(lambda: local.memoize(User().count)) == "count:{year}"

    def report(lock, year): ...

    assert advised_key(lambda: local.memoize(report)(threading.Lock(), 1)) == "report:{lock}:{year}"
    with pytest.raises(DataError, match="put @classmethod above"):
        local.memoize(classmethod(User.count))


def test_a_parameter_that_the_key_omits_is_refused(local):
    def orders(user, year, width=1): ...

    with pytest.raises(DataError, match="omits year, width"):
        local.memoize(key="orders:{user}")(orders)
    local.memoize(key="{0}:{year:{width}}")(orders)
    local.memoize(key="{}", ignore=["year", 2])(orders)
    local.memoize(key=lambda *_: "k")(orders)


class Named:
    def __init__(self, currency):
        self.currency = currency

    def __str__(self):
        return "account"


def test_a_field_whose_text_omits_its_state_counts_by_its_contents(local):
    currency = local.memoize(key="currency:{account}")(lambda account: account.currency)
    assert [currency(Named(name)) for name in ("EUR", "USD")] == ["EUR", "USD"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_result_can_be_set_and_read_without_a_load(local, is_async):
    async def load(sku):
        return "computed"

    def done(result):
        return asyncio.run(result) if is_async else result

    price = local.memoize(load if is_async else lambda sku: "computed", key="price:{sku}", tags=["sku:{sku}"])
    local.set("price:a", "plain")
    with pytest.raises(KeyError):
        done(price.get("a"))
    assert done(price.set("primed", sku="a")) is None
    assert done(price.get("a")) == done(price("a")) == "primed"
    local.delete_tag("sku:a")
    assert done(price("a")) == done(price.get("a")) == "computed"


class Login(pydantic.BaseModel):
    token: str = pydantic.Field(repr=False)


@attrs.define
class Credentials:
    token: str = attrs.field(repr=False)


def printed_as(text):
    class Token:
        def __init__(self, value):
            self.value = value

        def __repr__(self):
            return text

    return Token


class Masked(str):
    def __format__(self, spec):
        return "[REDACTED]"


HIDING = {
    "SecretStr": SecretStr,
    "SecretBytes": lambda text: SecretBytes(text.encode()),
    "in a list": lambda text: [SecretStr(text)],
    "URL": lambda text: make_url(f"postgresql://user:{text}@db/app"),
    "pydantic field": lambda text: Login(token=text),
    "attrs field": Credentials,
    "str subclass": Masked,
    **{text: printed_as(text) for text in ("<Token>", "Token()", "sk-...", "<hidden token>")},
}


@pytest.mark.parametrize("name", HIDING)
def test_a_pattern_that_hides_a_value_mixes_no_results(local, name):
    owners = iter(["ann", "bob"])
    account = local.memoize(key="account:{token}")(lambda token: next(owners))
    assert [account(HIDING[name](text)) for text in "aabb"] == ["ann", "ann", "bob", "bob"]


@pytest.mark.parametrize(
    "key", ["account:{token}", "{token!s:{width}}", lambda token, **_: f"account:{token}"]
)
def test_a_hidden_value_gets_one_warning_that_does_not_show_it(local, caplog, key):
    account = local.memoize(key=key, ignore=["width"])(lambda token, width=1: token.get_secret_value())
    assert [account(SecretStr(text)) for text in ("ann-7", "bob-7")] == ["ann-7", "bob-7"]
    assert (caplog.text.count("hides the value"), "-7" in caplog.text) == (1, False)
    assert local.delete(account.key(SecretStr("any")))


def test_a_batch_with_hidden_values_is_refused(local):
    with pytest.raises(DataError, match="hides the value of a SecretStr"):
        local.get_or_compute_many([SecretStr("a")], list, key="account:{}")
    assert local.get_or_compute_many(["***"], list, key="account:{}") == {"***": "***"}


@pytest.mark.parametrize(
    ("key", "start"),
    [(None, "tests."), ("account:{token}", "account:#"), (lambda token: f"a:{token}", "tests.")],
)
def test_a_hashed_key_does_not_show_the_arguments(local, key, start):
    account = local.memoize(key=key, hash_key=True)(lambda token: token.upper())
    assert [account(token) for token in ("tok-1", "tok-2", "tok-1")] == ["TOK-1", "TOK-2", "TOK-1"]
    assert (account.cache_info().hits, local.get(account.key("tok-2"))) == (1, "TOK-2")
    assert account.key("tok-1").startswith(start) and not list(local.client.scan_iter("*tok-*"))
    assert (account.delete("tok-1"), account.delete("tok-1")) == (True, False)


def test_delete_reaches_the_hashed_keys_of_other_closures(local):
    def made(held):
        return local.memoize(hash_key=True)(lambda token: held[0])

    first, second = made([1]), made([2])
    assert (first("t"), second("t"), first.delete("t"), local.get(second.key("t"))) == (1, 2, True, None)
    with pytest.raises(DataError, match="hash_key"):
        local.memoize(hash_key="yes")(len)


TTLS = {"short": 1000, "delta": timedelta(minutes=5), "forever": None, "never": 0, None: 2000}


def has_ttls(cache):
    found = [cache.ttl(f"k:{name}") for name in TTLS]
    expected = [1000, 300, math.inf, None, 2000]
    return all(one == most or 0.7 * most < one <= most for one, most in zip(found, expected, strict=True))


def test_the_ttl_of_get_or_compute_may_depend_on_the_result(cache):
    assert [cache.get_or_compute(f"k:{name}", lambda name=name: name, ttl=TTLS.get) for name in TTLS] == [
        *TTLS
    ]
    assert has_ttls(cache)
    cache.clear()
    cache.get_or_compute_many(TTLS, list, key="k:{}", ttl=TTLS.get)
    assert has_ttls(cache)
    cache.get_or_compute("none", lambda: None, ttl=len, none_ttl=500)
    assert 400 < cache.ttl("none") <= 500


def test_the_ttl_of_memoize_may_depend_on_the_result(local, request):
    async def echo(name):
        return name

    # A patch would give the results private keys.
    shmcache.cache.sync._defaults[current_project()] = local
    request.addfinalizer(shmcache.cache.sync._defaults.clear)
    for call in (
        local.memoize(ttl=TTLS.get, key="k:{name}")(lambda name: name),
        shmcache.cached(lambda name: name, ttl=TTLS.get, key="k:{name}").refresh,
        lambda name: asyncio.run(shmcache.cached(ttl=TTLS.get, key="k:{name}")(echo)(name)),
    ):
        local.clear()
        assert list(map(call, TTLS)) == [*TTLS] and has_ttls(local)
    with pytest.raises(TypeError, match="multiple values"):
        local.memoize(1, ttl=2)


def test_tags_outlast_a_computed_ttl_and_stale_follows_it(local, prefix):
    for name, seconds in [("long", 7200), ("forever", None)]:
        local.get_or_compute(name, lambda: 1, ttl=lambda _, seconds=seconds: seconds, tags=[name])
    assert (
        local.client.ttl(f"{prefix}tag:long") > local.ttl("long"),
        local.client.ttl(f"{prefix}tag:forever"),
    ) == (True, -1)
    local.get_or_compute("k", lambda: "old", ttl=lambda _: 0.001, stale=60, background=True)
    time.sleep(0.002)
    assert (
        local.get("k"),
        local.get_or_compute("k", lambda: "new", ttl=lambda _: 60, stale=60, background=True),
    ) == (
        None,
        "old",
    )


def test_a_ttl_function_that_fails_stores_nothing_and_frees_the_key(local):
    with pytest.raises(DataError, match="the result of the ttl function"):
        local.get_or_compute("k", lambda: 1, ttl=str, load_timeout=600)
    with pytest.raises(ZeroDivisionError):
        local.get_or_compute("k", lambda: 0, ttl=lambda value: 1 / value, load_timeout=600)
    assert local.get_or_compute("k", lambda: 2) == 2


def test_a_subclass_of_str_may_contain_a_placeholder(local, caplog):
    class Title(str):
        pass

    @local.memoize(key="title:{title}")
    def length(title):
        return len(title)

    assert length(Title("wait...")) == 7 and "hides the value" not in caplog.text
    assert local.get_or_compute_many([Title("a***")], lambda titles: [1], key="stars:{}") == {"a***": 1}


def test_an_int_may_have_more_digits_than_python_prints(local):
    last = local.memoize(lambda number, rows=(): (number + sum(rows)) % 10)
    huge = 10**5000
    calls = [(huge,), (huge + 1,), (2, [huge]), (2, [huge + 1])]
    assert [last(*call) for call in calls * 2] == [0, 1, 2, 3] * 2 and last.cache_info().hits == 4
