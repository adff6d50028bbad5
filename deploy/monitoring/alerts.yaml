# Alerts for the job `ropewalk` of Prometheus. What to do for each: docs/operations/runbook.md
#
# A node that stops leading a partition keeps its last figures. So figures of partitions count on their leader alone.
groups:
  - name: ropewalk
    rules:
      - alert: RopewalkNodeDown
        expr: up{job="ropewalk"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: RopewalkNoLeader
        expr: sum by (service, partition) (ropewalk_leads) == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.service }}/{{ $labels.partition }} has no leader, and accepts no writes"

      - alert: RopewalkNeedsAttention
        expr: max by (kind) (ropewalk_attention_entries) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "Something needs attention ({{ $labels.kind }}): see ropewalk status"

      - alert: RopewalkFunctionFailing
        expr: >-
          sum by (service, kind, function) (increase(ropewalk_function_outcomes_total{outcome="raised"}[5m])) >= 5
          > 0.05 * sum by (service, kind, function) (increase(ropewalk_function_outcomes_total[5m]))
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.function }} of {{ $labels.service }} keeps raising exceptions"

      - alert: RopewalkOverloaded
        expr: sum by (service) (rate(ropewalk_requests_not_accepted_total[5m])) > 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.service }} refuses {{ $value | humanize }} calls a second for overload"

      - alert: RopewalkDeadlinesPassed
        expr: sum by (service) (rate(ropewalk_deadlines_passed_total[5m])) > 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.service }} answers {{ $value | humanize }} calls a second too late"

      - alert: RopewalkSlowWrites
        expr: histogram_quantile(0.99, sum by (le, service) (rate(ropewalk_append_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "1 in 100 writes of {{ $labels.service }} takes longer than {{ $value | humanizeDuration }}"

      - alert: RopewalkOutboxFilling
        expr: ropewalk_outbox_messages > 131072 and on (instance, service, partition) ropewalk_leads == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $value }} messages of {{ $labels.service }}/{{ $labels.partition }} wait for delivery"

      - alert: RopewalkClockBehind
        expr: ropewalk_clock_behind_seconds > 1 and on (instance, service, partition) ropewalk_leads == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"

      - alert: RopewalkSubscriberBehind
        expr: >-
          ropewalk_subscriber_events_behind > 10000
          and on (instance, service, log) time() - ropewalk_subscriber_heard_timestamp_seconds < 60
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.service }} is {{ $value }} events behind {{ $labels.log }}"

      - alert: RopewalkSubscriberSilent
        expr: time() - max by (service, log) (ropewalk_subscriber_heard_timestamp_seconds) > 300
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.service }} has not read {{ $labels.log }} for {{ $value | humanizeDuration }}"

      - alert: RopewalkDeadWebhooks
        expr: ropewalk_webhook_dead_letters > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.endpoint }} did not accept {{ $value }} webhook messages"

      # Lower this for certificates that last less than 90 days.
      - alert: RopewalkCertificateExpiring
        expr: ropewalk_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within three weeks"
