"""Print the directory of libshmcache, for PKG_CONFIG_PATH."""

import sys

from . import PREFIX

if __name__ == "__main__":
    if not (PREFIX / "lib/libshmcache.so").exists():
        sys.exit("this installation has no libshmcache: it is built only for Linux")
    print(PREFIX)
