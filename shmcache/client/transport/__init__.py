"""The code that waits: it executes the steps of an exchange, with threads or with asyncio."""
