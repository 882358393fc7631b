"""The relay's part in moving slots between replica sets (docs/internals/slot-moves.md)."""
