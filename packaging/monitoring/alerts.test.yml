# promtool test rules alerts.test.yml
#
# Each test lists all alerts that fire at one time. Beside a server where one has to fire there is another
# where it must not, as close to the border as can be.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: two of three servers are away, then one
    interval: 1m
    input_series:
      - {series: 'up{job="holm", instance="a"}', values: "1x20"}
      - {series: 'up{job="holm", instance="b"}', values: "0x10 1x10"}
      - {series: 'up{job="holm", instance="c"}', values: "0x20"}
      - {series: 'up{job="holm-other", instance="d"}', values: "1x20"}
    promql_expr_test:
      - eval_time: 2m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmMostServersDown", alertstate="firing", job="holm", severity="critical"}', value: 1}
      - eval_time: 15m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmServerDown", alertstate="firing", instance="c", job="holm", severity="warning"}', value: 1}

  - name: a shard stops, and the backups of one cluster have stopped a day ago
    interval: 1m
    input_series:
      - {series: 'holm_backup_newest_seconds{job="holm", instance="a"}', values: "1x1650"}
      - {series: 'holm_backup_newest_seconds{job="holm", instance="b"}', values: "0x1650"}
      - {series: 'holm_backup_newest_seconds{job="holm-other", instance="c"}', values: "1+60x1650"}
      - {series: 'holm_backup_newest_seconds{job="holm-none", instance="d"}', values: "0x1650"}
      - {series: 'holm_shards_stopped{job="holm", instance="a"}', values: "0x1650"}
      - {series: 'holm_shards_stopped{job="holm-other", instance="c"}', values: "2x1650"}
    promql_expr_test:
      - eval_time: 27h
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmBackupOld", alertstate="firing", job="holm", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="HolmShardsStopped", alertstate="firing", job="holm-other", severity="critical"}', value: 1}

  - name: one of three nodes is cut off, and two of three others know of a stopped shard
    interval: 1m
    input_series:
      - {series: 'holm_shards_stopped{job="holm", instance="a"}', values: "0x20"}
      - {series: 'holm_shards_stopped{job="holm", instance="b"}', values: "0x20"}
      - {series: 'holm_shards_stopped{job="holm", instance="c"}', values: "9x20"}
      - {series: 'holm_shards_stopped{job="holm-other", instance="d"}', values: "0x20"}
      - {series: 'holm_shards_stopped{job="holm-other", instance="e"}', values: "1x20"}
      - {series: 'holm_shards_stopped{job="holm-other", instance="f"}', values: "1x20"}
    promql_expr_test:
      - eval_time: 15m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmServerCutOff", alertstate="firing", instance="c", job="holm", severity="warning"}', value: 1}
          - {labels: 'ALERTS{alertname="HolmShardsStopped", alertstate="firing", job="holm-other", severity="critical"}', value: 1}

  - name: the backups lie in the future
    interval: 1m
    input_series:
      - {series: 'holm_backup_newest_seconds{job="holm", instance="a"}', values: "31536000x20"}
    promql_expr_test:
      - eval_time: 15m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmBackupOld", alertstate="firing", job="holm", severity="warning"}', value: 1}

  - name: a server restarts three times, another one twice
    interval: 1m
    input_series:
      - {series: 'holm_process_uptime_seconds{job="holm", instance="a"}', values: "0+60x5 0+60x5 0+60x5 0+60x5"}
      - {series: 'holm_process_uptime_seconds{job="holm", instance="b"}', values: "0+60x5 0+60x5 0+60x11"}
    promql_expr_test:
      - eval_time: 23m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmServerRestartsAgain", alertstate="firing", instance="a", job="holm", severity="warning"}', value: 1}

  # In the other cluster half of the commits conflict, which is no failure.
  - name: one request in ten fails, then damage is found
    interval: 1m
    input_series:
      - {series: 'holm_requests_answered_total{job="holm", instance="a", operation="get", code="Ok"}', values: "0+90x20"}
      - {series: 'holm_requests_answered_total{job="holm", instance="a", operation="get", code="Unavailable"}', values: "0+10x20"}
      - {series: 'holm_requests_answered_total{job="holm", instance="a", operation="get", code="DataLoss"}', values: "_x10 1x10"}
      - {series: 'holm_requests_answered_total{job="holm-other", instance="b", operation="commit", code="Ok"}', values: "0+50x20"}
      - {series: 'holm_requests_answered_total{job="holm-other", instance="b", operation="commit", code="Aborted"}', values: "0+50x20"}
    alert_rule_test:
      - eval_time: 9m
        alertname: HolmRequestsFail
        exp_alerts:
          - exp_labels: {severity: critical, job: holm}
            exp_annotations:
              summary: "holm fails 10% of its requests"
              description: >-
                Run `holm status` for each server and `holm cluster`: they name what is wrong. If both are
                content, there are more clients than the servers take.
    promql_expr_test:
      - eval_time: 15m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmRequestsFail", alertstate="firing", job="holm", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="HolmDataDamaged", alertstate="firing", instance="a", job="holm", severity="critical"}', value: 1}

  # In the other cluster only scans take long.
  - name: one commit in ten takes a second
    interval: 1m
    input_series:
      - {series: 'holm_requests_duration_seconds_bucket{job="holm", operation="commit", le="0.524288"}', values: "0+90x20"}
      - {series: 'holm_requests_duration_seconds_bucket{job="holm", operation="commit", le="1.048576"}', values: "0+100x20"}
      - {series: 'holm_requests_duration_seconds_bucket{job="holm", operation="commit", le="+Inf"}', values: "0+100x20"}
      - {series: 'holm_requests_duration_seconds_bucket{job="holm-other", operation="scan", le="0.524288"}', values: "0x20"}
      - {series: 'holm_requests_duration_seconds_bucket{job="holm-other", operation="scan", le="+Inf"}', values: "0+100x20"}
    promql_expr_test:
      - eval_time: 15m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmCommitsSlow", alertstate="firing", job="holm", severity="warning"}', value: 1}

  - name: compactions are behind on one server, and a little on another
    interval: 1m
    input_series:
      - {series: 'holm_tables_delay_seconds_total{job="holm", instance="a"}', values: "0+40x30"}
      - {series: 'holm_tables_delay_seconds_total{job="holm", instance="b"}', values: "0+20x30"}
    promql_expr_test:
      - eval_time: 25m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmCompactionBehind", alertstate="firing", instance="a", job="holm", severity="warning"}', value: 1}

  # The third disk is filled and emptied by compactions.
  - name: a disk is nearly full, and another one fills up
    interval: 5m
    input_series:
      - {series: 'holm_disk_free_bytes{job="holm", instance="a"}', values: "2e9x40"}
      - {series: 'holm_disk_free_bytes{job="holm", instance="b"}', values: "100e9-1e9x40"}
      - {series: 'holm_disk_free_bytes{job="holm", instance="c"}', values: "100e9-1e9x6 100e9-1e9x6 100e9-1e9x6 100e9-1e9x6 100e9-1e9x6 100e9-1e9x6"}
    promql_expr_test:
      - eval_time: 180m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmDiskNearlyFull", alertstate="firing", instance="a", job="holm", severity="critical"}', value: 1}
          - {labels: 'ALERTS{alertname="HolmDiskFillsUp", alertstate="firing", instance="b", job="holm", severity="warning"}', value: 1}

  - name: a certificate has thirteen days left, another one fifteen
    interval: 1m
    input_series:
      - {series: 'holm_process_certificates_left_seconds{job="holm", instance="a"}', values: "1123200x5"}
      - {series: 'holm_process_certificates_left_seconds{job="holm", instance="b"}', values: "1296000x5"}
    promql_expr_test:
      - eval_time: 2m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="HolmCertificateEnds", alertstate="firing", instance="a", job="holm", severity="warning"}', value: 1}
