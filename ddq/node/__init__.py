"""``ddq node``: starts a data node of the store so that it never boots as master unchecked.

A restarted server follows its configuration, so a former master comes back as master. If it has
lost some or all of its data, and is back before the Sentinels notice, the replicas copy its state
and their own data is lost too. So ``ddq node`` asks the Sentinels before it starts the server.
"""
