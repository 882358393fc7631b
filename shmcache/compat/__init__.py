"""Code that only other releases need (docs/internals/releases.md)."""
