"""How a replica or peer follows an upstream: handshake, gaps, full syncs and applying records."""
