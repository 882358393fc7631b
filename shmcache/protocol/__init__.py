"""What all processes of an instance agree on: commands here, and `wire/`, `shm/` and `connections/`."""
