"""Keeps a memoized function's fingerprint current while global variables change and patches come and go."""

from collections.abc import Callable
from typing import Any, NamedTuple

from ..._engine import CallSite
from .doubles import has_mock_library, may_have_doubles
from .functions import fingerprint_of
from .isolation import Doubles
from .reach import Reach
from .watches import ABSENT, Watch, reloads

Locator = Callable[..., tuple[str, bytes]]
"""Takes the function's arguments, and returns the key and the fingerprint of the call."""


class Identity(NamedTuple):
    name: str
    """The start of the keys."""
    fingerprint: bytes
    reach: Reach | None = None
    """None in a copy from another process, whose fingerprint is fixed."""
    reaches_thread_local: bool = False


class _Prepared(NamedTuple):
    identity: Identity
    locate: Locator
    watch: Watch
    """The other fields are valid while it is current."""
    reloads: int


class Tracker:
    """It does not refer to its owner, so a closure of one request is freed without the garbage collector."""

    def __init__(
        self,
        resolve: Callable[[], Identity],
        locator_of: Callable[[str, bytes], Locator],
        isolated_key: Callable[[str], str],
        find_doubles: Callable[[], Doubles] | None,
    ) -> None:
        """`isolated_key` gives the key for a result that was computed with a test double."""
        self._resolve, self._locator_of, self._isolated_key = resolve, locator_of, isolated_key
        self._find_doubles = find_doubles
        self._prepared: _Prepared | None = None
        self._doubles: Doubles | None = None
        """None until the process runs tests or uses mocks."""

    def needs_new_locator(self) -> bool:
        """Whether the process has begun to use mocks since the last `site`."""
        return self._doubles is None and self._find_doubles is not None and may_have_doubles(may_search=True)

    def site(self, row: bytes, markers: tuple[object, object]) -> CallSite:
        """The quickest one that notices all changes that count."""
        self._notice_doubles()
        prepared = self._current()
        if self._doubles:
            return CallSite(self._locate_tested, row, markers, None, None)
        is_waiting = self._doubles is None and self._find_doubles is not None
        probe = may_have_doubles if is_waiting and has_mock_library() else None
        watch = (prepared.watch, ABSENT) if prepared.watch.bindings else None
        return CallSite(prepared.locate, row, markers, watch, probe)

    def _notice_doubles(self) -> None:
        if self._find_doubles and self.needs_new_locator():
            self._doubles, self._prepared = self._find_doubles(), None

    @property
    def has_doubles(self) -> bool:
        return bool(self._doubles)

    @property
    def name(self) -> str:
        return (self._prepared or self._current()).identity.name

    @property
    def has_values(self) -> bool:
        """Whether Django's settings, or global variables of a script or notebook, count."""
        reach = (self._prepared or self._current()).identity.reach
        return reach is not None and bool(reach.values)

    @property
    def reaches_thread_local(self) -> bool:
        """Whether the function can read a `threading.local`, which is empty in any other thread."""
        return (self._prepared or self._current()).identity.reaches_thread_local

    def fixed(self) -> tuple[Any, ...]:
        """The fields of the `Identity` for a copy of the function."""
        self._notice_doubles()
        salt = self._salt((), {})
        name, fingerprint, _, is_local = self._current().identity
        if salt:
            name, fingerprint = f"{name}.{salt}", fingerprint_of(salt, fingerprint)
        return name, fingerprint, None, is_local

    def frozen_locator(self, args: Any, kwargs: Any) -> Locator | None:
        """One that notices only changes of the arguments. None if the call can reach a test double."""
        return None if self._prepared is None or self._salt(args, kwargs) else self._prepared.locate

    def guard(self, args: Any, kwargs: Any) -> Callable[[bool], bool] | None:
        """For `Rules.may_store`: during a load, a patch or reload may begin, and a script may go on."""
        if (prepared := self._prepared) is None:
            return None
        salt, fingerprint = self._doubles and self._salt(args, kwargs), prepared.identity.fingerprint

        def may_store(is_background: bool) -> bool:
            if self._doubles and not salt and self._salt(args, kwargs):
                return False
            may_differ = is_background or prepared.reloads != reloads.count
            return not may_differ or self._current().identity.fingerprint == fingerprint

        return may_store

    def _current(self) -> _Prepared:
        prepared, count = self._prepared, reloads.count
        if prepared is None or prepared.reloads != count or not prepared.watch.is_current():
            name, fingerprint, reach, _ = identity = self._resolve()
            watch = Watch() if reach is None else reach.bindings if self._doubles else reach.variables
            prepared = self._prepared = _Prepared(identity, self._locator_of(name, fingerprint), watch, count)
        return prepared

    def _salt(self, args: Any, kwargs: Any) -> str:
        """Empty unless the call can reach a test double."""
        if self._doubles is None or (reach := self._current().identity.reach) is None:
            return ""
        return self._doubles.salt(reach, (*args, *kwargs.values()))

    def _locate_tested(self, /, *args: Any, **kwargs: Any) -> tuple[str, bytes]:
        salt = self._salt(args, kwargs)
        key, fingerprint = self._current().locate(*args, **kwargs)
        if salt:
            return self._isolated_key(key), fingerprint_of(salt, fingerprint)
        return key, fingerprint
