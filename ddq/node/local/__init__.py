"""The server that ``ddq node`` runs: its configuration, its files and its data."""
