"""Redis' options that have no meaning here, with the values that Redis 7.0 starts with (`CONFIG GET *`): tools read them, and set them."""

from typing import Final


def _table(text: str) -> dict[str, str]:
    return {name: value for name, _, value in (line.strip().partition(" ") for line in text.strip().splitlines())}


ACCEPTED: Final = _table("""
    active-defrag-cycle-max 25
    active-defrag-cycle-min 1
    active-defrag-ignore-bytes 104857600
    active-defrag-max-scan-fields 1000
    active-defrag-threshold-lower 10
    active-defrag-threshold-upper 100
    active-expire-effort 1
    activedefrag no
    activerehashing yes
    aof-disable-auto-gc no
    aof-load-truncated yes
    aof-rewrite-incremental-fsync yes
    aof-timestamp-enabled no
    aof-use-rdb-preamble yes
    close-on-replica-write yes
    cluster-allow-pubsubshard-when-down yes
    cluster-allow-reads-when-down no
    cluster-allow-replica-migration yes
    cluster-announce-bus-port 0
    cluster-announce-hostname
    cluster-announce-ip
    cluster-announce-port 0
    cluster-announce-tls-port 0
    cluster-link-sendbuf-limit 0
    cluster-migration-barrier 1
    cluster-node-timeout 15000
    cluster-preferred-endpoint-type ip
    cluster-replica-no-failover no
    cluster-replica-validity-factor 10
    cluster-require-full-coverage yes
    cluster-slave-no-failover no
    cluster-slave-validity-factor 10
    crash-log-enabled yes
    crash-memcheck-enabled yes
    dynamic-hz yes
    hll-sparse-max-bytes 3000
    hz 10
    ignore-warnings
    jemalloc-bg-thread yes
    lazyfree-lazy-eviction no
    lazyfree-lazy-expire no
    lazyfree-lazy-server-del no
    lazyfree-lazy-user-del no
    lazyfree-lazy-user-flush no
    list-compress-depth 0
    list-max-listpack-size -2
    list-max-ziplist-size -2
    loglevel notice
    maxmemory-clients 0
    maxmemory-eviction-tenacity 10
    no-appendfsync-on-rewrite no
    oom-score-adj no
    oom-score-adj-values 0 200 800
    proc-title-template {title} {listen-addr} {server-mode}
    propagation-error-behavior ignore
    proto-max-bulk-len 536870912
    rdb-del-sync-files no
    rdb-save-incremental-fsync yes
    rdbchecksum yes
    rdbcompression yes
    repl-backlog-size 1048576
    repl-backlog-ttl 3600
    repl-disable-tcp-nodelay no
    repl-diskless-load disabled
    repl-diskless-sync yes
    repl-diskless-sync-delay 5
    repl-diskless-sync-max-replicas 0
    repl-ping-replica-period 10
    repl-ping-slave-period 10
    repl-timeout 60
    replica-announce-ip
    replica-announce-port 0
    replica-announced yes
    replica-ignore-disk-write-errors no
    replica-ignore-maxmemory yes
    replica-lazy-flush no
    replica-priority 100
    replica-read-only yes
    sanitize-dump-payload no
    set-max-intset-entries 512
    set-proc-title yes
    shutdown-on-sigint default
    shutdown-on-sigterm default
    shutdown-timeout 10
    slave-announce-ip
    slave-announce-port 0
    slave-ignore-maxmemory yes
    slave-lazy-flush no
    slave-priority 100
    slave-read-only yes
    stop-writes-on-bgsave-error yes
    stream-node-max-bytes 4096
""")
"""What may be set to anything and read back: it changes nothing here."""

HIDDEN: Final = _table("""
    key-load-delay 0
    loading-process-events-interval-bytes 2097152
    rdb-key-save-delay 0
    use-exit-on-panic no
    watchdog-period 0
""")
"""The same of options that are only shown by their whole names."""

FIXED: Final = _table("""
    acl-pubsub-default resetchannels
    always-show-logo no
    aof_rewrite_cpulist
    appenddirname appendonlydir
    bgsave_cpulist
    bind-source-addr
    bio_cpulist
    cluster-config-file nodes.conf
    cluster-port 0
    disable-thp yes
    enable-debug-command no
    enable-module-command no
    enable-protected-configs no
    io-threads-do-reads no
    masteruser
    pidfile
    replicaof
    server_cpulist
    slaveof
    socket-mark-id 0
    supervised no
    syslog-enabled no
    syslog-facility local0
    syslog-ident redis
    tcp-backlog 511
    tls-ca-cert-dir
    tls-ciphers
    tls-ciphersuites
    tls-client-cert-file
    tls-client-key-file
    tls-client-key-file-pass
    tls-cluster no
    tls-dh-params-file
    tls-key-file-pass
    tls-prefer-server-ciphers no
    tls-protocols
    tls-replication no
    tls-session-cache-size 20480
    tls-session-cache-timeout 300
    tls-session-caching yes
    unixsocketperm 0
""")
"""What Redis does not change while it runs, and what nobody should believe to be in force, such as the protocols of TLS."""
