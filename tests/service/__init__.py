"""The server: its modules alone, and its services over real gRPC."""
