"""The results that the benchmark's functions return."""

import datetime
from dataclasses import dataclass
from decimal import Decimal
from typing import Final

from pydantic import BaseModel

TEXT: Final = "x" * 100


class Item(BaseModel):
    sku: str
    amount: int
    price: float


class Order(BaseModel):
    id: int
    customer: str
    placed: datetime.datetime
    items: list[Item]


@dataclass
class User:
    id: int
    name: str
    email: str
    is_active: bool


def square(number: int) -> int:
    return number * number


def user(id: int) -> User:
    return User(id, "Ann", "ann@example.com", True)


def text(sku: str, amount: int) -> str:
    return TEXT


def order(id: int) -> Order:
    items = [Item(sku=f"A-{number}", amount=number, price=9.99) for number in range(5)]
    return Order(id=id, customer="Ann", placed=datetime.datetime(2026, 1, 1), items=items)


def sql_rows(count: int) -> list[tuple[int, str, Decimal, datetime.datetime]]:
    start = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
    return [
        (number, f"product {number}", Decimal(number * 137) / 100, start + datetime.timedelta(minutes=number))
        for number in range(count)
    ]
