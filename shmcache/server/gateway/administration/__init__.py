"""Handlers of the commands that configure, save, replicate and stop the server."""
