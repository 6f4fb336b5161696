"""The operator's tools: backup, store checks, diagnosis, the console and the demo."""
