"""BLPOP and the other commands that wait for a key."""
