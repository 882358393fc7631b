"""A backend for Flask-Caching: `CACHE_TYPE = "shmcache.flask.Cache"` (docs/guides/backends.md)."""

import os
import sys
from functools import cached_property
from typing import Any, Final, Self

from flask_caching.backends.base import BaseCache

# isort: split
# After Flask-Caching, so that the error names it if neither is installed.
from flask import Flask

from .cache.backend import BackendCache, namespace, seal_keys
from .cachelib import ShmCache
from .client.routing.projects import created_for

__all__ = ["Cache"]

_UNSET_PREFIX: Final = "flask_cache_"
"""Flask-Caching's default for CACHE_KEY_PREFIX."""


class Cache(ShmCache, BaseCache):
    """A Flask-Caching backend: `CACHE_TYPE = "shmcache.flask.Cache"`.

    `CACHE_SHMCACHE_URL` is the address, and `CACHE_OPTIONS` holds other arguments of `shmcache.Cache`.
    """

    _sealing_app: Flask | None = None

    @classmethod
    def factory(cls, app: Flask, config: dict[str, Any], args: list[Any], kwargs: dict[str, Any]) -> Self:
        options = dict(kwargs)
        url = args[0] if args else options.pop("url", config.get("CACHE_SHMCACHE_URL"))
        key_prefix = options.pop("key_prefix", config.get("CACHE_KEY_PREFIX"))
        home = os.path.join(app.root_path, app.name.rpartition(".")[2])
        key_prefix = None if key_prefix == _UNSET_PREFIX else key_prefix
        options.setdefault("prefix", namespace("flask", key_prefix, url, home, options.get("data_dir")))
        with created_for(getattr(sys.modules.get(app.import_name), "__dict__", None)):
            backend = cls(url or None, *args[1:], **options)
        backend._sealing_app = None if "pickle" in options else app
        return backend

    @cached_property
    def _cache(self) -> BackendCache:
        """Made at the first call: an application may set SECRET_KEY after it has set up its extensions."""
        app = self._sealing_app
        if app is None or not app.secret_key:
            return self._configured
        return self._configured.sealed_with(seal_keys([app.secret_key, *(app.config.get("SECRET_KEY_FALLBACKS") or ())]))
