"""`memoize` and test isolation in a Django project, which runs in processes of its own."""

import subprocess
import sys
import uuid

import pytest

import shmcache
from tests.support.instance import running_instance
from tests.support.words import environment

pytestmark = pytest.mark.slow

SETTINGS = """
import pathlib
from django.utils.translation import gettext_lazy
SECRET_KEY = "k" * 40
INSTALLED_APPS = ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
VAT = 19
SHOP = {"root": pathlib.Path("/srv"), "countries": {"de", "fr", "it"}, "title": gettext_lazy("Shop")}
"""
MODELS = """
from django.db import models
from django.utils.functional import cached_property

class Category(models.Model):
    name = models.TextField()

class Product(models.Model):
    price = models.IntegerField()
    category = models.ForeignKey(Category, models.CASCADE)

    @cached_property
    def title(self):
        return self.category.name.title()

class Stock(models.Model):
    product = models.OneToOneField(Product, models.CASCADE)

class Manual(models.Model):
    file = models.FileField()
"""
WITH_ROWS = """
import django
django.setup()
from django.db import connection, models
from shop import cache
from shop.models import Category, Manual, Product, Stock
with connection.schema_editor() as editor:
    for model in (Category, Manual, Product, Stock):
        editor.create_model(model)
created = Product.objects.create(price=5, category=Category.objects.create(name="tea"))
Stock.objects.create(product=created)
fetch, joined = Product.objects.get, Product.objects.select_related("category").get

@cache.memoize
def label(product):
    return product.category.name, product.price, getattr(product, "discount", 0)
"""


@pytest.fixture(scope="module")
def site():
    with running_instance(workers=1, resp="127.0.0.1:0") as found:
        yield found


class Project:
    def __init__(self, folder, url):
        self._folder = folder
        (folder / "shop").mkdir()
        cache = f"shmcache.Cache({url!r}, prefix={uuid.uuid4().hex!r}, when_down='raise', timeout=30)"
        self.write("shop/__init__.py", f"import shmcache\ncache = {cache}")
        self.write("shop/models.py", MODELS)
        self.write("settings.py", SETTINGS)

    def write(self, name, text):
        (self._folder / name).write_text(text)

    def run(self, *words):
        variables = {"DJANGO_SETTINGS_MODULE": "settings", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        variables |= {name: value for name, value in environment().items() if not name.startswith("PYTEST_")}
        command = [sys.executable, "-B", *words]
        done = subprocess.run(command, cwd=self._folder, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def pytest(self, *options):
        return self.run(
            "-m", "pytest", "-p", "pytest_django.plugin", "-p", "shmcache.pytest_plugin", *options
        )


@pytest.fixture
def project(site, tmp_path):
    return Project(tmp_path, site.url)


DELETIONS = """
from django.utils.functional import SimpleLazyObject

for read, make in [
    (lambda product: product.category.name, fetch),
    (lambda product: product.stock.product.price, fetch),
    (lambda product: product.title, fetch),
    (lambda products: products[0].category.name, lambda: [fetch()]),
    (lambda products: products[0].category.pk, Product.objects.all),
    (lambda lazy: lazy.category.name, lambda: SimpleLazyObject(fetch)),
]:
    function, argument = cache.memoize(read), make()
    key = function.key(argument)
    result = function(argument)
    assert function.key(argument) == key
    assert function(make()) == result and function.cache_info().misses == 1
    assert function(argument) == result
    assert function.delete(argument) and key not in cache

for called, deleted in [(joined(), fetch()), (fetch(), created), [Product.objects.only("id").get()] * 2]:
    key = label.key(called)
    label(called)
    assert label.delete(deleted) and key not in cache

cheaper, renamed = fetch(), joined()
cheaper.price, renamed.category.name = 4, "coffee"
unsaved = [Product(price=5, category=Category(name=name)) for name in "ab"]
for product in (cheaper, renamed, Product.objects.annotate(discount=models.Value(2)).get(), *unsaved):
    assert label(fetch()) == ("tea", 5, 0) != label(product) == label.__wrapped__(product)

count = cache.memoize(lambda category: len(category.product_set.all()))
filters = [models.Prefetch("product_set", Product.objects.filter(price=price)) for price in (5, 6)]
assert [count(Category.objects.prefetch_related(one).get()) for one in filters] == [1, 0]
assert count.delete(Category.objects.get())

label.cache_clear()
label(outdated := fetch())
Category.objects.update(name="mate")
label.delete(outdated)
assert (label(outdated)[0], label(fetch())[0]) == ("tea", "mate")

@cache.memoize
def halved(product):
    product.total //= 2
    return product.total
totals = [Product.objects.annotate(total=models.Value(total)).get() for total in (100, 50)]
assert list(map(halved, totals)) == [50, 25]
Category.objects.update(name="tea")
assert label(joined())[0] == "tea"
"""


def test_delete_finds_a_model_whatever_it_has_loaded_and_other_state_still_counts(project):
    project.run("-c", WITH_ROWS + DELETIONS)


SAVED_ROWS = """
from django.forms import modelform_factory

other = Product.objects.create(price=7, category=created.category)
label(other)
for make in (lambda row: row, lambda row: [row], lambda row: {"row": row}):
    function = cache.memoize(lambda argument: 1)
    key = function.key(make(fetch(pk=1)))
    function(make(fetch(pk=1)))
    row = fetch(pk=1)
    form = modelform_factory(Product, fields=["price"])({"price": row.price + 1}, instance=row)
    assert function.key(make(saved := form.save())) != key and key in cache
    assert function.delete(make(saved)) and key not in cache
    assert not function.delete(make(saved))
label(fetch(pk=1))
assert label.delete(Product(pk="1")) and label.key(fetch(pk=1)) not in cache
assert label.key(other) in cache

count = cache.memoize(key="count:{manager}")(lambda manager: manager.count())
categories = created.category, Category.objects.create(name="empty")
assert [count(category.product_set) for category in categories] == [2, 0]

from django.utils import translation
heading, monday = cache.memoize(lambda text: str(text)), translation.gettext_lazy("Monday")
for language, expected in [("de", "Montag"), ("fr", "lundi")]:
    with translation.override(language):
        assert heading(monday) == expected
"""


def test_delete_finds_a_row_by_its_primary_key(project):
    project.run("-c", WITH_ROWS + SAVED_ROWS)


PROXIES = """
from django.core.files.base import ContentFile
from django.utils.functional import SimpleLazyObject

for called, deleted in [(SimpleLazyObject(fetch), fetch()), (fetch(), SimpleLazyObject(fetch))]:
    label(called)
    assert label.delete(deleted) and label.key(called) not in cache

name = cache.memoize(lambda manual: manual.file.name)
Manual.objects.create(file="a.txt")
for use in (Manual.save, Manual.full_clean, Manual.refresh_from_db, lambda manual: manual.file):
    assert name(Manual.objects.get()) == "a.txt"
    use(manual := Manual.objects.get())
    assert name.delete(manual)
name(manual)
manual.file.name = "b.txt"
assert name(manual) == "b.txt"
manual.file = ContentFile(b"new", "a.txt")
assert manual.file and name.key(manual) != name.key(Manual.objects.get())
"""


def test_delete_finds_a_model_behind_a_lazy_proxy_or_with_a_file(project):
    project.run("-c", WITH_ROWS + PROXIES)


PRICES = """
import django.conf
from django.conf import settings
from shop import cache
RATE = getattr(settings, "VAT", 0)

class Tax:
    def rate(self):
        return settings.VAT

def direct(_): return settings.SHOP and settings.VAT
def dotted(_): return django.conf.settings.VAT
def optional(_): return getattr(settings, "VAT", 0)
def helper(_): return direct(_)
def method(tax): return tax.rate()
def constant(_): return RATE
def versioned(_): return settings.VAT
def imported(_):
    from django.conf import settings
    return settings.VAT

functions = [cache.memoize(one) for one in (direct, dotted, optional, helper, imported)]
functions += [cache.memoize(versioned, version=1)]
by_argument, at_import = cache.memoize(method), cache.memoize(constant)

def report(*more):
    results = {one(Tax() if one is by_argument else 0) for one in (*functions, *more)}
    print(results, sum(one.cache_info().hits for one in (*functions, *more)))
"""
OVERRIDES = """
from django.test import override_settings
with override_settings(VAT=5):
    report(by_argument)
report(by_argument)
settings.VAT = 3
report()
"""


def test_the_settings_that_a_function_reads_count(project):
    project.write("prices.py", PRICES)
    program = "from prices import *\nreport(by_argument, at_import, cache.memoize(lambda _: settings.VAT))"
    assert project.run("-c", program) == "{19} 0\n"
    assert project.run("-c", program) == "{19} 9\n"
    project.write("settings.py", SETTINGS + "VAT = 7")
    assert project.run("-c", program + OVERRIDES) == "{7} 0\n{5} 0\n{7} 0\n{3} 0\n"


APPS = """
from django.apps import AppConfig
from django.core.cache import cache

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        cache.set("ready", "written")
"""
EARLY_WRITES = """
import atexit
from django.core.cache import cache
cache.set("collected", "written")
atexit.register(cache.set, "exit", "written")

def test_the_values_are_there():
    assert cache.get("ready") == cache.get("collected") == "written"
"""


def test_pytest_django_leaves_the_site_alone_before_and_after_the_tests(project, site):
    caches = {
        "default": {"BACKEND": "shmcache.django.Cache", "LOCATION": site.url, "OPTIONS": {"timeout": 30}}
    }
    project.write("settings.py", f"{SETTINGS}CACHES = {caches}")
    project.write("shop/apps.py", APPS)
    project.write("test_shop.py", EARLY_WRITES)
    with shmcache.connect(site.url, timeout=30) as client:
        project.pytest()
        assert client.keys("django:*") == []
        project.run("-c", "import django, pytest_django.plugin; django.setup()")
        assert client.keys("django:*") == [b"django:::1:ready"]


ISOLATED = """
import asyncio, pytest, shmcache.redis.asyncio
from django.conf import settings
from django.core.cache import cache, caches
from shmcache.errors import ConfigError
URL = settings.CACHES["default"]["LOCATION"]

@pytest.mark.parametrize("again", range(2))
def test_the_backend(again, shmcache_clock):
    assert cache.add("n", 1, None) and not cache.add("n", 5) and cache.incr("n", 2) == 3
    cache.set_many({"a": [1], "b": 2, "c": 3, "d": 4}, 1000)
    assert cache.touch("a", None) and cache.delete("c") and "b" in cache and "b" not in caches["other"]
    cache.delete_many(["d"])
    shmcache_clock.advance(1000)
    assert cache.get_many("abcdn") == {"a": [1], "n": 3} and asyncio.run(cache.aget("n")) == 3
    assert cache.clear() and cache.get("n") is None
    cache.set("n", 1)

@pytest.mark.parametrize("flush", [
    lambda: shmcache.redis.from_url(URL).flushall(),
    lambda: shmcache.redis.from_url(URL).pipeline().flushall().execute(),
    lambda: asyncio.run(shmcache.redis.asyncio.from_url(URL).flushall()),
    lambda: asyncio.run(shmcache.redis.asyncio.from_url(URL).pipeline().flushall().execute()),
    lambda: caches["django-redis"].clear(),
])
def test_the_clients(flush):
    with pytest.raises(ConfigError, match="shmcache_isolate"):
        flush()
"""


def test_isolation_covers_the_adapters_for_redis_py(project, site):
    url = f"redis://127.0.0.1:{site.resp_port}"
    options = {"REDIS_CLIENT_CLASS": "shmcache.redis.Redis"}
    caches = {
        "default": {"BACKEND": "shmcache.redis.django.RedisCache", "LOCATION": url},
        "other": {"BACKEND": "shmcache.redis.django.RedisCache", "LOCATION": f"{url}/1"},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url, "OPTIONS": options},
    }
    project.write("settings.py", f"{SETTINGS}CACHES = {caches}")
    project.write("shop/apps.py", APPS)
    project.write("test_shop.py", ISOLATED)
    with shmcache.connect(site.url, timeout=30) as client:
        client.flushall()
        client.set("k", "of the site")
        assert "7 passed" in project.pytest("-o", "shmcache_isolate=true")
        assert client.keys("*") == [b"k"]
