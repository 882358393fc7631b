"""What lies in shared memory: the regions of an instance, their names and layouts, and how to find them."""
