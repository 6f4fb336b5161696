"""The store layer: its modules alone, and its scripts on a real Valkey with a controlled clock."""
