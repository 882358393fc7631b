"""The methods that build commands, for clients and pipelines."""
