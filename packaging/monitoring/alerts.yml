# Alerts for Prometheus. They expect each cluster, or server by itself, as a scrape job of its own whose
# name begins with `holm`. Each threshold has its reason beside it.
groups:
  - name: holm
    rules:
      # With half of its nodes away, a cluster has no majority: nothing can be written.
      - alert: HolmMostServersDown
        expr: sum by (job) (up{job=~"holm.*"}) <= count by (job) (up{job=~"holm.*"}) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: half of the servers or more do not answer"
          description: >-
            Start them: `systemctl status holm` and the last lines of its log say why they ended. If their
            machines are lost for good, the manual's page "When most nodes are lost" has the next step.

      # Two of five nodes can be most of a shard's three. An election takes a second, or some with
      # thousands of shards. Half of the nodes have to say so: to one that is cut off, all have stopped.
      - alert: HolmShardsStopped
        expr: quantile by (job) (0.5, holm_shards_stopped{job=~"holm.*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: some of its shards do not answer"
          description: >-
            `holm cluster` names the nodes to start. If their machines are lost for good, the manual's page
            "When most nodes are lost" has the next step.

      # The others go on, and so do clients that know them.
      - alert: HolmServerCutOff
        expr: >-
          holm_shards_stopped{job=~"holm.*"} > 0
          unless on (job) quantile by (job) (0.5, holm_shards_stopped{job=~"holm.*"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach shards that most other nodes reach"
          description: >-
            `holm cluster` at this node says which nodes do not answer it, and why. Check its network, and
            its certificates.

      # A daily backup, and two hours for it. A database that was never backed up has no such alert.
      - alert: HolmBackupOld
        # After a clock was ahead, the moments of backups lie in the future, and would never look old.
        expr: abs(time() - max by (job) (holm_backup_newest_seconds{job=~"holm.*"} > 0)) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the newest backup is {{ $value | humanizeDuration }} old, or that far in the future"
          description: >-
            Look for `backup_failed` and `backup_waits` in the log of the node that leads, or at the job
            that runs `holm backup`.

      # A restart replays 128 MiB of log at most, and an upgrade takes a node away for a minute or two.
      - alert: HolmServerDown
        expr: up{job=~"holm.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            Start it, or replace its machine. `holm cluster` says how many more nodes can be lost.

      # An upgrade restarts a server once, and one that is taken back twice.
      - alert: HolmServerRestartsAgain
        expr: resets(holm_process_uptime_seconds{job=~"holm.*"}[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was restarted three times in half an hour"
          description: >-
            Read the end of its log before each start: `journalctl -u holm`. If the memory ran out, lower
            the setting `memory` or raise the limit.

      # The count begins at zero with each start, so the alert ends with the restart after the repair; and
      # when a node of a cluster has dropped its data to get them anew.
      - alert: HolmDataDamaged
        expr: sum by (job, instance) (holm_requests_answered_total{job=~"holm.*", code="DataLoss"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data"
          description: >-
            Copy its directory before anything else, then follow "Damage" on the manual's page
            "Troubleshooting". Suspect the disk.

      # No request need fail for that: a node of a cluster goes on until the others can spare it.
      - alert: HolmDiskProblem
        expr: holm_disk_problem{job=~"holm.*"} > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a damaged file, or cannot write its tables"
          description: >-
            Its page /readyz?verbose says which. Suspect the disk.

      # Clients repeat a few failures by themselves, as when another node takes over. One in twenty for five
      # minutes is more than that.
      - alert: HolmRequestsFail
        expr: >-
          sum by (job) (rate(holm_requests_answered_total{job=~"holm.*",
          code=~"Unavailable|ResourceExhausted|Internal|Unknown|DataLoss|DeadlineExceeded"}[5m]))
          / sum by (job) (rate(holm_requests_answered_total{job=~"holm.*"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} fails {{ $value | humanizePercentage }} of its requests"
          description: >-
            Run `holm status` for each server and `holm cluster`: they name what is wrong. If both are
            content, there are more clients than the servers take.

      # From this time on the server logs an operation as slow, so the log has the reason.
      - alert: HolmCommitsSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (rate(holm_requests_duration_seconds_bucket{job=~"holm.*",
          operation=~"commit|execute"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: one commit in a hundred takes {{ $value | humanizeDuration }}"
          description: >-
            Look for `slow_operation` in the log. Much `log_ms`: the disk is slow. Much `locks_ms`:
            transactions wait for each other, and `holm cluster transactions` names them.

      # A client that writes alone loses half of its time then.
      - alert: HolmCompactionBehind
        expr: rate(holm_tables_delay_seconds_total{job=~"holm.*"}[10m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} slows commits down, because compactions are behind"
          description: >-
            More is written than the disk takes in the long run. Write less, raise `memory`, which saves
            compactions, or spread the load with more nodes and shards.

      # Below 2 GiB a cluster moves shards to other nodes. Set it lower for disks of less than 20 GiB.
      - alert: HolmDiskNearlyFull
        expr: holm_disk_free_bytes{job=~"holm.*"} < 2 * 1024 ^ 3
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left"
          description: >-
            Enlarge the disk, or delete what does not belong to Holm. Once it is full, only reading and
            deleting go on. "What takes space" on the manual's page "The directory" lists the rest.

      # A day is enough to order a disk. Six hours even out what compactions take and give back.
      - alert: HolmDiskFillsUp
        expr: predict_linear(holm_disk_free_bytes{job=~"holm.*"}[6h], 24 * 3600) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk will be full within a day"
          description: >-
            Find out what grows: `holm stats`, and `holm holds` for backups that keep the past. Enlarge the
            disk if it is the data.

      # The server itself warns a month before. What renews certificates has had two weeks then.
      - alert: HolmCertificateEnds
        expr: holm_process_certificates_left_seconds{job=~"holm.*"} < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a certificate ends in {{ $value | humanizeDuration }}"
          description: >-
            Make another one with `holm cert node` and put it into the folder of `certs`. It is used within
            seconds, without a restart.
