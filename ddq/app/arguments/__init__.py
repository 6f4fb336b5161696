"""Store the arguments of a call as JSON, so that they arrive unchanged or are rejected."""
