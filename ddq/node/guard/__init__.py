"""The *guard*: a child process of each data node, which makes any choice by Sentinel safe.

A node replicates as the user ``ddq-term-N``, which only the leader of term N has. Pointed at any
other node, it cannot log in, so it discards nothing and acknowledges nothing. The number N is the
node's *promise*. A node starts with no promise, and joins only through a new term.
ddq/store/term.py explains terms and stamps, and ADR 069 gives the reasons.

Safety rests on change.py and membership.py. The other modules decide when a term changes, and can
be wrong or late without losing a confirmed write.
"""
