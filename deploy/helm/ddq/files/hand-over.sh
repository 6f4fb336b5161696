# Before a planned end of the master another node takes over, without a write that is lost or a time-out.
# The node reports the role of a replica before a guard has completed the failover.
is_master() { valkey-cli -p 6379 info replication | grep -qE 'role:master|failover-in-progress'; }
is_master || exit 0
ordered=no
for sentinel in $(echo "$DDQ_NODE_SENTINELS" | tr , ' '); do
    valkey-cli -t 2 -h "${sentinel%:*}" -p 26379 sentinel failover mymaster coordinated | grep -q OK && ordered=yes && break
done
[ "$ordered" = yes ] || exit 0
# The Sentinel can crash if this node stops before the Sentinel has seen the promotion.
is_promoting() { valkey-cli -t 2 -h "${sentinel%:*}" -p 26379 sentinel master mymaster | grep -q wait_promotion; }
for _ in $(seq 30); do
    is_master || is_promoting || exit 0
    sleep 1
done
