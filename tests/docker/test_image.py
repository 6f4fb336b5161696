"""The image has a Valkey with TLS that opens existing volumes."""

import subprocess

import trustme

IMAGE = "ddq:local"


def in_container(script):
    docker = ["docker", "run", "--rm", "--network=none", "--entrypoint=timeout", IMAGE]
    done = subprocess.run(
        [*docker, "100", "sh", "-ec", script], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


def test_its_store_serves_the_files_of_the_wheels_store_over_tls():
    """A volume can hold files of the wheel's server. One key is in the snapshot, one in the log."""
    certificate = trustme.CA().issue_cert("localhost").private_key_and_cert_chain_pem
    said = in_container(f"""
        wait_for() {{
            until $cli info persistence | grep -q "^$1"; do kill -0 $!; sleep 0.1; done
        }}
        old=$(python -c 'from ddq.store.runtime.binary import wheel_server; print(wheel_server())')
        $old --appendonly yes >&2 &
        cli=valkey-cli
        wait_for loading:0
        $cli zadd due 1 in-snapshot
        $cli bgrewriteaof
        wait_for aof_rewrite_in_progress:0
        $cli hset task payload in-log
        $cli shutdown
        wait

        echo '{certificate.bytes().decode()}' >tls.pem
        valkey-server --appendonly yes --port 0 --tls-port 6379 --tls-auth-clients no \\
            --tls-cert-file tls.pem --tls-key-file tls.pem >&2 &
        cli='valkey-cli --tls --insecure'
        wait_for loading:0
        $cli zrange due 0 -1
        $cli hget task payload
    """)
    assert said[-2:] == ["in-snapshot", "in-log"]


def test_its_sentinel_is_its_server():
    server, sentinel = in_container(
        "realpath /opt/ddq/bin/valkey-server /opt/ddq/bin/valkey-sentinel"
    )
    assert server == sentinel
