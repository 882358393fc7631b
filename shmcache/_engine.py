"""Says what to do where the native engine is missing. Where it is built, Python takes the extension module of the same name instead."""

raise ImportError(
    "shmcache was imported from a source directory, and its native engine is not built. In a checkout, "
    "run `pip install .`, or run scripts/setup and use .venv/bin/python"
)
