"""Where the data of an instance come from, and what follows when two copies meet."""
