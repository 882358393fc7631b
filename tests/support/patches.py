"""A Cache's daemon threads outlive their test, and must not run into the patches of a later one."""

import threading
from types import SimpleNamespace


def except_in_background(fake, real):
    """`fake` is a function, a namespace that stands for the module `real`, or a plain value."""
    if isinstance(fake, SimpleNamespace):
        pairs = vars(fake).items()
        return SimpleNamespace(
            **{name: except_in_background(one, getattr(real, name)) for name, one in pairs}
        )
    if fake is real or not callable(fake):
        return fake

    def call(*arguments, **options):
        is_background = threading.current_thread().name.startswith("shmcache ")
        return (real if is_background else fake)(*arguments, **options)

    return call
