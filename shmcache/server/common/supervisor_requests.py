"""Requests to the supervisor. Clients send one too, so the code is in `protocol`."""

from ...protocol.wire.supervisor_requests import ask_supervisor, requests_path

__all__ = ["ask_supervisor", "requests_path"]
