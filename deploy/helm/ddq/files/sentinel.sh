# Start a Sentinel. It writes what it learns into its configuration, which is kept while the Services keep their addresses.
set -eu
# The configuration has the password.
umask 077
address=$(printenv "ADDRESS_${HOSTNAME##*-}")
case $DDQ_NODE_SENTINELS$DDQ_NODE_PEERS in
    *[!0-9a-f.:,]*) echo "the Services of the store are not known here yet" >&2 && exit 1 ;;
esac
hosts() { echo "$1" | tr , '\n' | sed 's/:[0-9]*$//'; }
nodes=$(hosts "$DDQ_NODE_PEERS") sentinels=$(hosts "$DDQ_NODE_SENTINELS")

# Print the addresses in the file that the Services no longer have.
outdated() {
    tr -d '"' <sentinel.conf | awk '$2 == "announce-ip" { print $3 }' | grep -vxF "$address"
    awk '$2 == "known-sentinel" { print $4 }' sentinel.conf | grep -vxF "$sentinels"
    awk '$2 == "monitor" || $2 == "known-replica" { print $4 }' sentinel.conf | grep -vxF "$nodes"
}

# Print the node that runs as master; of two, the one with more replicas.
running_master() {
    for node in $nodes; do
        timeout 2 valkey-cli -h "$node" -p 6379 info replication 2>/dev/null | tr -d '\r' |
            awk -F : -v node="$node" '$0 == "role:master" { master = 1 } master && $1 == "connected_slaves" { print $2, node }'
    done | sort -srn | cut -d ' ' -f 2
}

# Print the master that the other Sentinels name. Before their first failover they would not correct another choice.
named_master() {
    for other in $sentinels; do
        [ "$other" = "$address" ] ||
            timeout 2 valkey-cli -h "$other" -p 26379 sentinel get-master-addr-by-name mymaster 2>/dev/null | grep -xF "$nodes"
    done
}

new_file() {
    master=$({ running_master || true; named_master || true; echo "$nodes"; } | sed -n 1p)
    echo "writing a new configuration, which monitors $master" >&2
    cat <<END
port 26379
dir /var/lib/ddq
protected-mode no
sentinel resolve-hostnames no
sentinel announce-ip $address
sentinel announce-port 26379
sentinel monitor mymaster $master 6379 2
sentinel down-after-milliseconds mymaster 5000
sentinel failover-timeout mymaster 10000
END
}

cd /var/lib/ddq
{
    if [ ! -s sentinel.conf ]; then
        new_file
    elif gone=$(outdated || true) && [ -n "$gone" ]; then
        echo "the configuration has addresses that the Services no longer have:" $gone >&2
        new_file
    else
        # Without the password, which may have changed, and the restriction that finish-failover.sh sets.
        grep -Ev '^(requirepass|user default|sentinel auth-pass) ' sentinel.conf
    fi
    echo "requirepass $REDISCLI_AUTH"
    echo "sentinel auth-pass mymaster $REDISCLI_AUTH"
} >sentinel.new
sync sentinel.new
mv sentinel.new sentinel.conf
exec valkey-sentinel sentinel.conf --sentinel
