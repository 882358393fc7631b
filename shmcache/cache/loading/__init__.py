"""Stampede protection: one caller loads a missing value while the others wait for it."""
