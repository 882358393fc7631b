"""`delete` reaches a call with equal arguments although it has another key, and no other call."""

import dataclasses
import enum
import itertools
import threading
import time
from datetime import UTC, datetime
from functools import cached_property

import numpy as np
import pydantic
import pydantic.v1
import pytest
from sqlalchemy import ForeignKey, create_engine, event, orm, select

NUMBERS = itertools.count()


class Status(enum.StrEnum):
    NEW = "new"


class Level(enum.IntEnum):
    LOW = 1


class Query(pydantic.BaseModel):
    page: int = 1
    words: frozenset[str] = frozenset()

    @cached_property
    def title(self):
        return "title"


class Event(pydantic.BaseModel):
    at: datetime = datetime(2020, 1, 1, tzinfo=UTC)
    price: float = 0
    extras: dict[str, int] = {}


class OldQuery(pydantic.v1.BaseModel):
    page: int = 1


class Node:
    def __init__(self, name):
        self.name, self.parent = name, self

    @cached_property
    def title(self):
        return self.name.title()


class Guarded(Node):
    def __init__(self, name):
        self.name, self.lock = name, threading.Lock()

    def __getstate__(self):
        return self.name


@dataclasses.dataclass
class Holder:
    item: object


class Box:
    def __init__(self, item):
        self.item = item


class Base(orm.DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "user"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str] = orm.mapped_column(default="ann")
    orders = orm.relationship("Order")


class Order(Base):
    __tablename__ = "order"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    user: orm.Mapped[int] = orm.mapped_column(ForeignKey("user.id"))


class Team(orm.MappedAsDataclass, Base):
    __tablename__ = "team"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str] = orm.mapped_column(default="ann")


def titled(value):
    assert value.title
    return value


TRIPLES = {
    "StrEnum": (Status.NEW, "new", "old"),
    "IntEnum": (Level.LOW, 1, 2),
    "NumPy": (np.int64(1), 1, np.int64(2)),
    "set fields": (Query(), Query(page=1), Query(page=2)),
    "from JSON": (Query(words={"a"}), Query.model_validate_json('{"page": 1, "words": ["a"]}'), Query()),
    "round trip": (Event(), Event.model_validate_json(Event().model_dump_json()), Event(price=0.5)),
    "dict order": (Event(extras={"a": 1, "b": 2}), Event(extras={"b": 2, "a": 1}), Event(extras={"a": 2})),
    "Pydantic 1": (OldQuery(), OldQuery(page=1), OldQuery(page=2)),
    "cached in a model": (Query(), titled(Query()), titled(Query(page=2))),
    "cached in a cycle": (Node("a"), titled(Node("a")), Node("b")),
    "in an object": (Box(Query()), Box(Query(page=1)), Box(Query(page=2))),
}
SHAPES = {
    "alone": lambda value: (value,),
    "nested": lambda value: (7, [{"a": Holder(value)}]),
    "long": lambda value: ("x" * 5000, value),
}


def numbered(*arguments):
    return next(NUMBERS)


def one_numbered(argument):
    return next(NUMBERS)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("case", TRIPLES)
def test_delete_reaches_equal_arguments(local, case):
    first, second, unequal = TRIPLES[case]
    for shape, hash_key in itertools.product(SHAPES, (False, True)):
        spread = SHAPES[shape]
        function = local.memoize(hash_key=hash_key)(one_numbered if shape == "alone" else numbered)
        kept = function(*spread(unequal))
        for called, given in itertools.permutations([spread(first), spread(second)]):
            assert function.key(*called) != function.key(*given)
            before = function(*called)
            assert function(*called) == before
            assert function.delete(*given)
            assert function(*called) != before
        function.delete(*spread(first)), function.delete(*spread(second))
        assert not function.delete(*spread(second))
        assert function(*spread(unequal)) == kept


def test_delete_reaches_a_load_that_is_under_way(local):
    @local.memoize
    def function(status):
        function.delete("new")
        return next(NUMBERS)

    assert function(Status.NEW) != function(Status.NEW)


def test_an_object_whose_attributes_cannot_be_pickled_keeps_its_key(local):
    function = local.memoize(one_numbered)
    assert function(Guarded("a")) == function(Guarded("a"))
    assert function.delete(Guarded("a"))


def test_delete_finds_a_sqlalchemy_row_after_a_commit_without_a_query(local):
    engine, function, queries = create_engine("sqlite://"), local.memoize(one_numbered), []
    Base.metadata.create_all(engine)
    event.listen(engine, "before_cursor_execute", lambda *arguments: queries.append(arguments))
    with orm.Session(engine) as session:
        session.add_all([User(id=1, orders=[Order(id=1)]), User(id=2)])
        session.commit()
        user, other = session.get(User, 1), session.get(User, 2)
        key, other_key = function.key(user), function.key(other)
        function(user), function(other)
        user.name = f"has {len(user.orders)} orders"
        session.commit()
        queries.clear()
        assert function.delete(user)
        assert (key in local, other_key in local, queries) == (False, True, [])
    engine.dispose()


@pytest.mark.parametrize("kind", [User, Team])
def test_an_expired_row_gets_no_old_result_and_delete_reads_no_attribute(local, kind):
    engine, name = create_engine("sqlite://"), local.memoize(lambda row: row.name)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add(row := kind(id=1))
        for row.name in "abab":
            expected = row.name
            session.commit()
            assert name(row) == expected
        key = name.key(row)
        name(row)
        session.commit()
    assert name.delete(row) and key not in local
    name(kind(id=1, name="c"))
    name(unsaved := kind(id=None, name="d"))
    assert name.delete(kind(id=1)) and not name.delete(kind(id=None)) and name.key(unsaved) in local
    engine.dispose()


DIVISORS = []


def divided(status):
    return 1 / DIVISORS.pop()


def test_a_failed_refresh_leaves_the_result(local):
    function = local.memoize(divided)
    DIVISORS[:] = [0, 1]
    assert function(Status.NEW) == 1
    with pytest.raises(ZeroDivisionError):
        function.refresh(Status.NEW)
    assert function(Status.NEW) == 1


def test_a_row_is_refreshed_in_its_callers_thread(local):
    thread = local.memoize(0.001, stale=60, background=True)(
        lambda rows: (threading.get_ident(), next(NUMBERS))
    )
    first = thread([User(id=1)])
    time.sleep(0.002)
    second = thread([User(id=1)])
    assert (first[0], first[1] + 1) == second


def test_generated_classes_of_one_name_and_statements_of_one_text_stay_apart(local):
    function, names = local.memoize(one_numbered), ("phone", "email")
    models = [pydantic.create_model("Form", **{name: (str, "")}) for name in names]
    classes = [dataclasses.make_dataclass("Form", [name]) for name in names]
    for first, second in (models, classes, [kind(1) for kind in classes]):
        assert function(first) != function(second)
    run = local.memoize(key="run:{argument}")(one_numbered)
    assert run(select(User).where(User.id == 1)) != run(select(User).where(User.id == 2))
