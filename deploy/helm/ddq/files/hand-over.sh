# Before a planned end of the master another node takes over, without a write that is lost or a time-out.
# The node reports the role of a replica before a guard has completed the failover.
is_master() { valkey-cli -p 6379 info replication | grep -qE 'role:master|failover-in-progress'; }
is_master || exit 0

# This node stops after the failover, so writes continue only if both replicas are in sync.
# Without any replica, as when the whole store stops, there is nothing to wait for.
lacks_a_replica() {
    replicas=$(valkey-cli -p 6379 info replication | grep '^slave[0-9]') && [ "$(echo "$replicas" | grep -c state=online)" -lt 2 ]
}
# Kubernetes discards the output of a hook, so the server writes the message to the pod's log.
say() { valkey-cli -p 6379 eval_ro 'redis.log(redis.LOG_WARNING, ARGV[1])' 0 "hand-over: $1" >/dev/null; }
# The pod stops after 90 s in any case, so this wait leaves time for the failover and the shutdown.
for second in $(seq 0 30); do
    lacks_a_replica || break
    case $second in
        0) say "waiting up to 30 s until both replicas are in sync" ;;
        30) say "a replica is still not in sync; handing over anyway, so writes may wait until a majority is in sync" && break ;;
    esac
    sleep 1
done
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
