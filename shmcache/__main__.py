"""`python -m shmcache`, the same as the command `shmcache`."""

from .cli import main

if __name__ == "__main__":
    main()
