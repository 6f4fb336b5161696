"""``ddq node``: starts a data node of the store so that it never boots as master.

A restarted server follows its configuration, so a former master comes back as master. If it has
lost some or all of its data, and is back before the Sentinels notice, the replicas copy its state
and their own data is lost too. So ``ddq node`` starts each server as a replica of no node, and
runs a guard beside it. The guards admit the node to a new term.
"""
