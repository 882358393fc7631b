"""The relay's logic: shipping and applying write logs, role changes and slot moves."""
