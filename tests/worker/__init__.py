"""The worker: on a fake queue, on a real server, and in a model with virtual time."""
