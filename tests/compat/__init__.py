"""The promises to users: stored data opens whole, and documented programs keep working."""
