"""Print the directory of libshmcache, for PKG_CONFIG_PATH."""

import sys

from . import PREFIX

if __name__ == "__main__":
    if not (PREFIX / "lib/libshmcache.so").exists():
        sys.exit(f"{PREFIX} has no libshmcache: `pip install .` builds it, only on Linux")
    print(PREFIX)
