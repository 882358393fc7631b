"""Handlers of the commands that inspect the server: INFO, SLOWLOG, LATENCY, MEMORY, DEBUG and HOTKEYS."""
