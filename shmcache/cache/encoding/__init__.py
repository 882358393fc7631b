"""Python keys and values as stored bytes, and back."""
