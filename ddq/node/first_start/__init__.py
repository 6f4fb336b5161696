"""Gives a store its first term: a new store, or one whose stopped data folders have no terms.

A node whose data has no terms keeps its port closed. Once all nodes wait like that, they compare
their data. The furthest node writes a stamp and opens its port, and the other nodes follow. The
guards then start a term, as after any cold start. ADR 013 gives the reasons.
"""
