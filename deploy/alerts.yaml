groups:
- name: etcd
  rules:
  - alert: EtcdMemberDown
    expr: up{job=~".*etcd.*"} == 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: The etcd member {{ $labels.instance }} does not answer.
      description: 'Start it again. If its disk is lost: `kvorum member replace --help`.'
  - alert: EtcdMajorityAtRisk
    expr: sum by (cluster, job) (up{job=~".*etcd.*"}) < count by (cluster, job) (up{job=~".*etcd.*"}) and sum by (cluster, job) (up{job=~".*etcd.*"}) <= floor(count by (cluster, job) (up{job=~".*etcd.*"}) / 2) + 1
    for: 3m
    labels:
      severity: critical
    annotations:
      summary: Only {{ $value }} members of {{ $labels.job }} answer. With one less, it stops.
      description: 'Bring the others back: `kvorum doctor` tells what is wrong with them.'
  - alert: EtcdNoLeader
    expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
    for: 1m
    labels:
      severity: critical
    annotations:
      summary: The etcd member {{ $labels.instance }} knows no leader, and takes no writes.
      description: 'A majority of the members must run and reach each other: `kvorum doctor`.'
  - alert: EtcdLeaderChangesOften
    expr: max by (cluster, job) (increase(etcd_server_leader_changes_seen_total{job=~".*etcd.*"}[15m])) >= 4
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.job }} changed its leader {{ $value | humanize }} times in 15 minutes.'
      description: Look for slow disks, a slow network or members without processor time.
  - alert: EtcdProposalsFail
    expr: sum by (cluster, job) (increase(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m])) > 5
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: '{{ $value | humanize }} writes to {{ $labels.job }} have failed in 15 minutes.'
      description: 'The members lose their leader, or are overloaded: `kvorum doctor`.'
  - alert: EtcdHeartbeatsLate
    expr: increase(etcd_server_heartbeat_send_failures_total{job=~".*etcd.*"}[15m]) > 10
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: The leader {{ $labels.instance }} is too busy to send its heartbeats in time.
      description: Give it a faster disk or more processor time; `kvorum keys top` shows what fills it.
  - alert: EtcdLogDiskSlow
    expr: histogram_quantile(0.99, sum by (cluster, job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.5
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: The log of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to flush.
      description: Every write waits for it. Give etcd a disk of its own, an SSD.
  - alert: EtcdDatabaseDiskSlow
    expr: histogram_quantile(0.99, sum by (cluster, job, instance, le) (rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.5
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} takes {{ $value | humanizeDuration }} for a commit.'
      description: 'Give etcd a disk of its own, an SSD; defragment it: `kvorum defrag`.'
  - alert: EtcdMembersFarApart
    expr: histogram_quantile(0.99, sum by (cluster, job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.15
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: A message from {{ $labels.instance }} to the member {{ $labels.To }} and back takes {{ $value | humanizeDuration }}.
      description: Look at the network between them. --heartbeat-interval must be above this time.
  - alert: EtcdDatabaseNearlyFull
    expr: etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} / (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0) > 0.8
    for: 10m
    labels:
      severity: critical
    annotations:
      summary: The database of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its quota. At 100% the cluster takes no writes.
      description: '`kvorum defrag --cluster` frees what it can; `kvorum keys top` shows what is there.'
  - alert: EtcdDatabaseFullSoon
    expr: predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}[6h], 24 * 3600) > (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0)
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: If it grows on like this, {{ $labels.instance }} is full within a day.
      description: '`kvorum keys top` shows what grows. Compact the history, or raise the quota.'
  - alert: EtcdDatabaseMostlyFree
    expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"} / etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} < 0.5 and etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} > 500 * 1024 * 1024
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} fills {{ $value | humanizePercentage }} of its database.'
      description: '`kvorum defrag --cluster` gives the rest back to the disk.'
  - alert: EtcdFilesRunOut
    expr: process_open_fds{job=~".*etcd.*"} / process_max_fds{job=~".*etcd.*"} > 0.8
    for: 10m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files.'
      description: Raise the limit (LimitNOFILE), or find the clients that keep connections open.
- name: kvorum
  rules:
  - alert: KvorumCertificateEnds
    expr: kvorum_certificate_valid_until_seconds{job=~".*etcd.*"} - time() < 14 * 86400
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: A certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}.
      description: '`kvorum pki renew` renews it; the member takes the new file without a restart.'
  - alert: KvorumRefusesLargeReads
    expr: increase(kvorum_long_reads_refused_total{job=~".*etcd.*"}[15m]) > 0
    for: 5m
    labels:
      severity: warning
    annotations:
      summary: '{{ $labels.instance }} has refused large reads: others left no room for them.'
      description: Find the client that reads so much, and have it read in pages (limit).
- name: kvorum-backup
  rules:
  - alert: KvorumBackupDown
    expr: up{job=~".*kvorum-backup.*"} == 0 or (up == 0 and on (job, instance) max_over_time(kvorum_backup_healthy[7d])) or on (cluster, job) (max_over_time(kvorum_backup_healthy[7d]) unless on (cluster, job) kvorum_backup_healthy)
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: The backup service {{ $labels.instance }} is down.
      description: Start it again; `journalctl --unit=kvorum-backup` shows why it exited.
  - alert: KvorumFullBackupOverdue
    expr: time() - (kvorum_backup_full_due_time_seconds > 0) > 3600
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: A full backup of {{ $labels.instance }} is {{ $value | humanizeDuration }} late.
      description: Its log and its status page show why full backups fail.
  - alert: KvorumBackupGap
    expr: increase(kvorum_backup_gaps_total[1h]) > 0 or (kvorum_backup_gaps_total > 0 unless kvorum_backup_gaps_total offset 1h)
    for: 1m
    labels:
      severity: warning
    annotations:
      summary: The backups of {{ $labels.instance }} lack revisions, which cannot be restored.
      description: '`kvorum backup --list --store=STORE` shows the gap. Compact less of the history.'
  - alert: KvorumBackupLate
    expr: kvorum_backup_healthy == 0
    for: 5m
    labels:
      severity: critical
    annotations:
      summary: The backup service {{ $labels.instance }} does not store what changes.
      description: Its log and its status page tell why.
  - alert: KvorumBackupStoresDiffer
    expr: kvorum_backup_stores_differ == 1
    for: 1h
    labels:
      severity: warning
    annotations:
      summary: One of the two stores of {{ $labels.instance }} lacks what the other one has.
      description: The service fills it as soon as it can be reached and has room.
