# Alerts for clusters that are scraped with prometheus.yml. Severities: critical needs somebody now, warning today.
# `runbook` names the command and the page that help.

groups:
  - name: qkms-cluster
    rules:
      - alert: QkmsClusterDown
        expr: max by (job) (up{job=~"qkms.*"}) == 0 or absent(up{job=~"qkms.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no node responds"
          runbook: "qkms status; docs/operate/troubleshooting.md#troubleshooting"

      - alert: QkmsTwoHistories
        expr: |
          count by (job) (count_values by (job) ("history", qkms_history_id)) > 1
          or sum by (job) (qkms_raft_role{role="leader"}) > 1
          or min_over_time((
            max by (job) (qkms_ledger_revision) - min by (job) (qkms_ledger_revision)
            and max by (job) (qkms_raft_applied_index) == min by (job) (qkms_raft_applied_index)
          )[4m:15s]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the nodes differ in their history, leader or ledger, so clients may get different keys"
          runbook: "qkms status; docs/operate/troubleshooting.md#troubleshooting"

      - alert: QkmsApproversDiffer
        expr: count by (job) (count_values by (job) ("approvers", qkms_approvers_checksum)) > 1
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the nodes disagree on the approvers, so one operator might act alone"
          runbook: "qkms status; docs/operate/approvals.md#name-the-approvers"

      - alert: QkmsEpochWithoutHolder
        expr: max by (job, epoch) (qkms_root_epoch_held) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no running node holds root epoch {{ $labels.epoch }}, so its key versions fail"
          runbook: "qkms status; docs/reference/findings.md#critical"

      - alert: QkmsWarning
        # Every warning of `qkms status` that a node can see, unless it has a rule of its own.
        expr: |
          max by (job, code, principal) (qkms_finding{
            severity="warning",
            code!~"root-below-policy|rotation-overdue|qber-unknown|store-empty|standby-kme-down|issuer-keys-failing|disk-space|disk-slow|calls-expire"
          })
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: qkms status warns of {{ $labels.code }} {{ $labels.principal }}"
          runbook: "qkms status; docs/reference/findings.md#warning"

      - alert: QkmsNoLeader
        expr: max by (job) (qkms_raft_leader_known) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no node knows a leader, so nothing can be changed"
          runbook: "qkms status; docs/operate/troubleshooting.md#losing-a-majority-of-the-nodes"

      - alert: QkmsWritesRefused
        expr: max by (job) (qkms_health{check="write"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: every node refuses changes"
          runbook: "qkms status; docs/internals/consistency.md#availability-during-partitions"

      - alert: QkmsBackupOld
        # Twice the shortest interval of a node, or two days if no node has a schedule.
        expr: |
          min by (job) (qkms_backup_age_seconds)
          > 2 * (min by (job) (qkms_backup_interval_seconds > 0) or 86400 * group by (job) (qkms_backup_age_seconds))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: there is no recent backup"
          runbook: "qkms status; docs/operate/backup.md#when-the-ten-seconds-do-not-hold"

      - alert: QkmsErrorsFrequent
        # Errors that are not the caller's. A witness sends callers to other nodes with ROOT_NOT_READY.
        expr: |
          sum by (job) (rate(qkms_rpc_requests_total{
            code=~"INTERNAL|NO_QUORUM|NOT_COMMITTED|OUTCOME_UNKNOWN|TOO_STALE|ROOT_NOT_READY|SEALED|AUDIT_UNAVAILABLE"
          }[5m]) unless on (job, instance) qkms_witness == 1)
          / sum by (job) (rate(qkms_rpc_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of all calls fail through the fault of the cluster"
          runbook: "qkms status; docs/reference/errors.md#errors-from-nodes"

      - alert: QkmsCallsExpire
        # A node sees only a part of the calls that expire, so a small share already matters.
        expr: |
          sum by (job, instance) (rate(qkms_rpc_abandoned_total[2m])) > 0.1
          and sum by (job, instance) (rate(qkms_rpc_abandoned_total[2m]))
          > 0.01 * sum by (job, instance) (rate(qkms_rpc_requests_total[2m]))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may be overloaded: {{ $value | humanize }} calls a second expire or are cancelled"
          runbook: "qkms status; docs/operate/limits.md#overload"

      - alert: QkmsRootBelowPolicy
        expr: |
          max by (job, policy) (qkms_root_below_policy) == 1
          or on (job) max by (job) (qkms_finding{code="root-below-policy"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the root has no QKD, although the policy asks for it"
          runbook: "qkms status; docs/qkd/policy.md#a-root-below-the-policy"

      - alert: QkmsRotationOverdue
        expr: max by (job) (qkms_rotations_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the automatic rotation of {{ $value }} keys does not advance"
          runbook: "qkms keys list; docs/develop/keys.md#when-a-rotation-is-overdue"

      - alert: QkmsRootOld
        # 15 days more than root.rotation_period_ms, which is 30 days by default.
        expr: time() - max by (job) (qkms_root_activated_timestamp_seconds) > 45 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the root epoch has not been replaced for {{ $value | humanizeDuration }}"
          runbook: "qkms root show; docs/qkd/policy.md#policy-for-the-root"

  - name: qkms-nodes
    rules:
      - alert: QkmsNodeDown
        expr: up{job=~"qkms.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: metrics cannot be read: the node is down, or refuses Prometheus"
          runbook: "qkms status; docs/operate/troubleshooting.md#troubleshooting"

      - alert: QkmsNodeSealed
        expr: max by (job, instance) (qkms_sealed) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the node is sealed and serves no keys"
          runbook: "qkms unseal; docs/operate/seals.md#seal-and-unseal-a-node"

      - alert: QkmsNodeLags
        expr: qkms_staleness_seconds > 10 or qkms_raft_apply_lag > 10000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the node's state is behind the rest of the cluster"
          runbook: "qkms cluster members; docs/operate/troubleshooting.md#a-failing-disk"

      - alert: QkmsDiskSlow
        # The finding covers a sync that has not returned, and the histogram a disk that is slow only now and then.
        expr: |
          max without (code, severity) (qkms_finding{code="disk-slow"})
          or max without (file) (
            histogram_quantile(0.9, rate(qkms_disk_sync_duration_seconds_bucket[5m])) > 0.1
            and increase(qkms_disk_sync_duration_seconds_count[5m]) >= 30
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk is slow or hangs, which delays changes and each use of a key"
          runbook: "qkms status; docs/operate/capacity.md#disk-speed"

      - alert: QkmsNodePausing
        # A slow disk causes pauses too, but has its own alert.
        expr: qkms_raft_pause_seconds > 0 unless on (job, instance) qkms_finding{code="disk-slow"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps standing still; look for a busy CPU, a CPU limit or swapping"
          runbook: "qkms status; docs/operate/troubleshooting.md#a-slow-cluster"

      - alert: QkmsFrequentElections
        # The node that saw the fewest counts, because the term of a new or returning node jumps.
        expr: min by (job) (qkms_raft_term - min_over_time(qkms_raft_term[15m])) > 8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: over 8 elections in 15 minutes; look for slow disks, busy CPUs or packet loss"
          runbook: "qkms status; docs/operate/troubleshooting.md#a-slow-cluster"

      - alert: QkmsDiskFull
        expr: qkms_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the disk is so full that the node does not lead any more"
          runbook: "qkms status; docs/operate/troubleshooting.md#low-disk-space"

      - alert: QkmsDiskLow
        expr: qkms_disk_free_bytes / qkms_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the disk are free"
          runbook: "qkms-node archive-audit; docs/operate/troubleshooting.md#low-disk-space"

      - alert: QkmsConnectionsMany
        expr: process_open_fds{job=~"qkms.*"} / process_max_fds > 0.6
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the possible files and connections are open"
          runbook: "qkms status; docs/operate/capacity.md#connections"

      - alert: QkmsAuditFails
        expr: qkms_audit_writable == 0 or increase(qkms_audit_records_lost_total[10m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the node cannot write its audit log"
          runbook: "qkms audit head; docs/operate/audit.md#if-the-log-fails"

      - alert: QkmsLogDropped
        expr: increase(qkms_log_lines_dropped_total[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the node drops log lines; check the reader of its log, and that disk"
          runbook: "qkms status; docs/operate/monitoring.md#the-log"

      - alert: QkmsSecretsCrossSites
        expr: increase(qkms_cross_site_calls_total[10m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: clients of another site send secrets here, without QKD; repair their site"
          runbook: "qkms status; docs/operate/clients-in-sites.md#see-a-failover"

      - alert: QkmsAuditNotArchived
        expr: qkms_audit_archive_fails == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: old audit files cannot be archived and fill the disk"
          runbook: "qkms status; docs/operate/audit.md#archive-old-files"

      - alert: QkmsIssuerKeysFail
        expr: qkms_issuer_fetch_fails == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the keys of issuer {{ $labels.issuer }} cannot be fetched"
          runbook: "qkms status; docs/operate/limits.md#logins"

      - alert: QkmsBackupsFail
        expr: qkms_backup_fails == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: scheduled backups fail"
          runbook: "qkms status; docs/operate/backup.md#when-the-ten-seconds-do-not-hold"

      - alert: QkmsSealKeyChanged
        expr: qkms_finding{code="seal-key-changed"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} could not open its roots after a restart, because its key file has changed"
          runbook: "qkms status; docs/operate/seals.md#if-the-key-file-has-changed"

      - alert: QkmsCertificateExpires
        # Nodes renew their own certificates earlier, after 30 of the 90 days.
        expr: qkms_certificate_expiry_timestamp_seconds{certificate!~"ca|.+_ca"} - time() < 14 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the certificate {{ $labels.certificate }} {{ $labels.kme }} expires in {{ $value | humanizeDuration }}"
          runbook: "qkms status; docs/operate/certificates.md#certificates"

      - alert: QkmsPeerCertificateExpires
        # Also for tokens and approvers. To accept the end of one client, silence its label `principal`.
        expr: min by (job, code, principal) (qkms_peer_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ or $labels.principal \"somebody\" }} is locked out {{ if gt $value 0.0 }}in {{ $value | humanizeDuration }}{{ else }}now{{ end }} ({{ $labels.code }})"
          runbook: "qkms status; docs/operate/certificates.md#what-expires-when"

      - alert: QkmsCaExpires
        expr: qkms_certificate_expiry_timestamp_seconds{certificate=~"ca|.+_ca"} - time() < 180 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a CA certificate ({{ $labels.certificate }} {{ $labels.kme }}) expires in {{ $value | humanizeDuration }}"
          runbook: "qkms status; docs/operate/certificates.md#replace-the-ca"

      - alert: QkmsClockWrong
        expr: qkms_clock_wrong == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock differs by more than a minute from those of most nodes"
          runbook: "qkms status; docs/operate/troubleshooting.md#troubleshooting"

  - name: qkms-links
    # Thresholds are those of [qkd.alarms]. Severities: 3 warning, 4 minor, 5 major, 6 critical.
    rules:
      - alert: QkmsLinkDown
        expr: max by (job, instance, peer, kme) (qkms_link_alarm{alarm=~"kme_unreachable|kme_error|link_down"}) >= 5
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: KME {{ $labels.kme }} delivers no keys for {{ $labels.peer }}"
          runbook: "qkms links alarms; docs/qkd/alarms.md#alarms"

      - alert: QkmsQberHigh
        expr: max by (job, instance, peer, kme) (qkms_link_alarm{alarm=~"qber_high|qber_rise"}) >= 5
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the error rate of the link to {{ $labels.peer }} is high; somebody may be listening"
          runbook: "qkms links watch; docs/qkd/alarms.md#detecting-an-eavesdropper"

      - alert: QkmsQberUnknown
        expr: max by (job, instance, peer, kme) (qkms_link_alarm{alarm="telemetry_lost"}) >= 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the error rate of the link to {{ $labels.peer }} is unknown, so an eavesdropper would go unseen"
          runbook: "qkms links alarms; docs/qkd/alarms.md#alarms"

      - alert: QkmsStoreLow
        expr: max by (job, instance, peer, kme) (qkms_link_alarm{alarm="store_low"}) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: KME {{ $labels.kme }} has few keys left for {{ $labels.peer }}"
          runbook: "qkms links; docs/qkd/policy.md#when-a-store-is-exhausted"
