"""What the relay's status says about other primaries."""

from dataclasses import replace

from shmcache.errors import ReleaseMismatch
from shmcache.limits import ADDRESS_CHARS_MAX, CONFLICT_LIFE_S, MEMBERS_MAX, REPLICAS_MAX
from shmcache.protocol.releases import check_release

from ..context import Context
from ..state import State
from .ancestry import Split


class Conflicts:
    """Only an operator can settle these. One that is not confirmed again expires."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._found: dict[str, tuple[str, float]] = {}

    def add(self, instance: str, reason: str) -> None:
        now = self._context.now
        self._found = {name: one for name, one in [*self._found.items()][-MEMBERS_MAX:] if one[1] > now}
        if instance not in self._found:
            self._context.log.error("conflict with another instance", other=instance, reason=reason)
        self._found[instance] = reason, now + CONFLICT_LIFE_S

    def check_release(self, instance: str, release: int, server: str) -> None:
        """A refused server is a conflict, because it may take writes. Raises ReleaseMismatch."""
        try:
            check_release(release, server)
        except ReleaseMismatch as error:
            self.add(instance, str(error))
            raise

    def remove(self, instance: str) -> None:
        self._found.pop(instance, None)

    def clear(self) -> None:
        self._found = {}

    def rows(self) -> list[dict[str, str]]:
        found, now = self._found.items(), self._context.now
        return [{"instance": name, "reason": reason} for name, (reason, until) in found if until > now]


class Splits:
    """The instances that an operator has separated from this one."""

    def __init__(self, context: Context, state: State) -> None:
        self._context, self._state = context, state

    @property
    def latest(self) -> tuple[Split, ...]:
        return self._state.ancestry.splits

    def add(self, instance: str, was: str) -> None:
        self._context.log.warning(
            f"this instance was split from its {was}, as by REPLICAOF NO ONE: their data are independent now",
            other=instance,
        )
        self.remove(instance)
        splits = *self.latest, Split(instance[:ADDRESS_CHARS_MAX], was, self._context.unix_ms)
        self._state.ancestry = replace(self._state.ancestry.without(instance), splits=splits[-REPLICAS_MAX:])

    def remove(self, *instances: str) -> None:
        """One side replicates from the other again."""
        splits = tuple(split for split in self.latest if split.instance not in instances)
        self._state.ancestry = replace(self._state.ancestry, splits=splits)
