# Prometheus rules. Run the commands on the instance's host, with `--name NAME`.
groups:
  - name: shmcache
    rules:
      # Absent below one read a second, where the ratio is noise.
      - record: shmcache:hit_ratio:10m
        expr: >-
          sum without (shard) (rate(shmcache_hits_total[10m]))
          / (sum without (shard) (rate(shmcache_hits_total[10m]) + rate(shmcache_misses_total[10m])) >= 1)

      # A stopped instance exports nothing, not even shmcache_up.
      - alert: ShmcacheDown
        expr: up{job=~".*shmcache.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped. Run `shmcache status`."

      - alert: ShmcacheProcessDown
        expr: shmcache_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A {{ $labels.process }} process of {{ $labels.instance }} does not answer. Run `shmcache status`."

      # Not changes(): it counts several deaths between two scrapes as one.
      - alert: ShmcacheWorkerRestarts
        expr: last_over_time(shmcache_shard_generation[15m]) - min_over_time(shmcache_shard_generation[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.shard }} of {{ $labels.instance }} restarted {{ $value }} times in 15 minutes. Run `shmcache doctor`."

      - alert: ShmcacheShardBusy
        expr: rate(shmcache_busy_seconds_total[5m]) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} of {{ $labels.instance }} is over 90 % busy. Run `shmcache top`."

      - alert: ShmcacheCommandsSlow
        expr: histogram_quantile(0.99, sum without (family) (rate(shmcache_command_latency_seconds_bucket[5m]))) > 0.02
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the commands of shard {{ $labels.shard }} of {{ $labels.instance }} take {{ $value | humanizeDuration }} or more. Run `shmcache top`."

      - alert: ShmcacheWritesNotOnDisk
        expr: shmcache_aof_state{state=~"full|failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The append-only file of {{ $labels.instance }} is in state {{ $labels.state }}, so writes do not reach the disk. Run `shmcache doctor`."

      - alert: ShmcacheAofGap
        expr: shmcache_aof_gap == 1
        labels: {severity: critical}
        annotations:
          summary: "The append-only file of {{ $labels.instance }} has a gap, so new writes are not durable. Run `shmcache doctor`."

      - alert: ShmcacheArchiveBehind
        expr: shmcache_archive_failing == 1 or shmcache_archive_lag_seconds > 900
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Uploads to the archive of {{ $labels.instance }} fail or are late. Run `shmcache doctor`."

      - alert: ShmcacheSnapshotOverdue
        expr: shmcache_snapshot_overdue == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A snapshot of {{ $labels.instance }} failed or is overdue. Run `shmcache doctor`."

      - alert: ShmcacheReplicaBehind
        expr: shmcache_replica_lag_seconds > 5 or shmcache_replica_age_seconds > 5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a replication lag of {{ $value | humanizeDuration }}. Run `shmcache replicas`."

      - alert: ShmcacheReplicationConflict
        expr: shmcache_replication_conflicts > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has met a second primary, or keeps data that its primary lacks. Run `shmcache doctor`."

      - alert: ShmcacheHitRatioFell
        expr: shmcache:hit_ratio:10m < 0.8 * (shmcache:hit_ratio:10m offset 1d)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The hit ratio of {{ $labels.instance }} is {{ $value | humanizePercentage }}, far below yesterday's. Run `shmcache history`."

      - alert: ShmcacheSharedMemoryFull
        expr: shmcache_shm_free_bytes / shmcache_shm_bytes < 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "/dev/shm of {{ $labels.instance }} is over 95 % full. Run `shmcache doctor`."

      # Scrape every node of a set: only the primary knows whether it has a lease.
      - alert: ShmcacheNoPrimary
        expr: max by (cluster_name, replica_set) (shmcache_cluster_has_lease) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.cluster_name }}/{{ $labels.replica_set }} takes writes. Run `shmcache cluster status`."

      # Such a set has no node to scrape.
      - alert: ShmcacheSetNotStarted
        expr: max by (cluster_name) (shmcache_cluster_unstarted_sets) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} replica set(s) of {{ $labels.cluster_name }} have not started, so their keys are unavailable. Run `shmcache cluster status`."

      - alert: ShmcacheNoStandby
        expr: shmcache_cluster_has_standby == 0 and shmcache_cluster_has_lease == 1 and shmcache_cluster_nodes > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster_name }}/{{ $labels.replica_set }} has no standby, so a failover would be slow and could lose writes. Run `shmcache cluster status`."

      # ShmcacheProcessDown reports a dead agent.
      - alert: ShmcacheNoEtcd
        expr: shmcache_cluster_has_etcd == 0 unless on (instance) shmcache_up{process="agent"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use etcd, which every failover needs. Run `shmcache doctor`."

      - alert: ShmcacheNodeSuperseded
        expr: shmcache_cluster_superseded == 1
        labels: {severity: critical}
        annotations:
          summary: "Another server has taken the node name of {{ $labels.instance }}, whose data are no longer updated. Run `shmcache doctor`."

      # Not increase(): a node may count its loss before its first scrape.
      - alert: ShmcacheWritesLost
        expr: shmcache_cluster_last_loss_writes and time() - shmcache_cluster_last_loss_time_seconds < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost {{ $value }} writes in a failover. Run `shmcache status` to find the file that holds them."

      - alert: ShmcacheFrequentFailovers
        expr: max by (cluster_name, replica_set) (round(increase(shmcache_cluster_failovers_total{kind="unplanned"}[1h]))) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.cluster_name }}/{{ $labels.replica_set }} had {{ $value }} unplanned failovers in an hour. Run `shmcache history`."
