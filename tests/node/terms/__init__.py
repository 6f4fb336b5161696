"""Stores with terms: the guards, and the servers that follow them."""
