# Check and prepare the running data nodes before an upgrade replaces any pod. A node that is down stops nothing,
# because the upgrade may be its repair.
ask() { timeout 5 valkey-cli -e -t 2 -h "${node%:*}" -p "${node##*:}" "$@" 2>/dev/null; }

# A network policy can take some seconds to admit a new pod.
responds() {
    for _ in 1 2 3 4 5; do
        ask ping >/dev/null && return
        sleep 1
    done
    return 1
}

# Under terms, a node may lack the stamp while it waits for a leader (port 0), or for its first copy.
lacks_terms() {
    info=$(ask info replication keyspace) && stamp=$(ask hmget ddq:term enabled members) || return 1
    case $stamp in 1*=*) return 1 ;; esac
    case $info in
        *master_port:0*) return 1 ;;
        *role:master* | *db0:keys*) return 0 ;;
        *) return 1 ;;
    esac
}

for node in $(echo "$DDQ_NODE_PEERS" | tr , ' '); do
    # Kubernetes leaves $(NAME) in the variable if the node's Service does not exist.
    case $node in *[!0-9a-f.:]*) continue ;; esac
    if ! responds; then
        echo "the data node $node does not respond"
    elif lacks_terms; then
        echo "nothing was replaced, because the store has no terms. Enable them, and repeat the upgrade: $ENABLE_TERMS"
        exit 1
    else
        # New servers confirm nothing while a node of 0.10.0 has its default, everysec.
        echo "setting appendfsync always on $node: $(ask config set appendfsync always)"
    fi
done
