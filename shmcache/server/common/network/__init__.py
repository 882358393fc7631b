"""The sockets of server processes: connecting, listening, polling and authorizing callers."""
