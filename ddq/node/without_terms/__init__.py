"""Restarts a data node, or all of them, in a store that has no terms.

Within ``ddq.node``, only gate.py imports this package. A node with terms still uses ``Startup`` to
answer its peers and to check its settings.
"""
