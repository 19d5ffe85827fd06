# Alerts for the Helm chart's backups.offsite. They need kube-state-metrics. See docs/operate/kubernetes.md.
groups:
  - name: qkms-offsite
    rules:
      # A CronJob that has never succeeded counts from its creation. Raise the limit for a slower schedule.
      - alert: QkmsOffsiteCopyLate
        expr: |
          time() - (
            kube_cronjob_status_last_successful_time{cronjob=~"qkms-offsite-.+"}
            or kube_cronjob_created{cronjob=~"qkms-offsite-.+"}
          ) > 1800
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.cronjob }} in {{ $labels.namespace }} has copied no backups for 30 minutes. Read its pod's log and events."
      # With several clusters, repeat this rule with the namespace of each.
      - alert: QkmsOffsiteCopyMissing
        expr: absent(kube_cronjob_created{cronjob=~"qkms-offsite-.+"})
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: No CronJob is known to copy the backups, whose last copy may expire. Check backups.offsite and kube-state-metrics.
