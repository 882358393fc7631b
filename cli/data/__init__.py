"""The commands whose arguments are keys and values. No module here imports Typer (see `shortcut`)."""
