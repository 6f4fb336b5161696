"""An untimed model of terms on three or five data nodes. docs/HOW_IT_WORKS.md explains terms.

Sentinel has no state here, because it may do anything: at every step any node may act as a master,
and may be pointed at any other node. The members are fixed, the first term has begun,
and every write has a tick.

``store.py`` has the actions of data nodes and servers, ``guard.py`` the steps of a term change, and
``search.py`` explores every schedule within bounds. ``python -m models.terms --help`` says more.
"""
