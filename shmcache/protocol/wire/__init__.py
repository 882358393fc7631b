"""What processes and hosts send each other: frames, payloads, control calls and the values in etcd."""
