"""What the commands share: options, the choice of an instance, connections, input and output."""
