# Alert rules for Prometheus. They expect the scrape job to be called "swarmlet".
groups:
  - name: swarmlet
    rules:
      # `max without` keeps an alert firing when another manager takes the lead.
      - alert: SwarmletCritical
        expr: max without (instance) (swarmlet_condition{severity="critical"})
        for: 1m
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.subject }}"
          description: Run `swarmlet status` for the cause.
      - alert: SwarmletWarning
        expr: max without (instance) (swarmlet_condition{severity="warning"})
        for: 5m
        annotations:
          summary: "{{ $labels.kind }} {{ $labels.subject }}"
          description: Run `swarmlet status` for the cause.
      - alert: SwarmletNoStatus
        expr: count without (instance) (up{job="swarmlet"}) unless count without (instance) (swarmlet_status)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No node reports the status of the swarm
          description: The site is unreachable, or its leader is not scraped.
      - alert: SwarmletScrapeFails
        expr: up{job="swarmlet"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
      - alert: SwarmletFrequentElections
        expr: max without (instance) (changes(swarmlet_raft_term[30m])) > 5
        labels:
          severity: warning
        annotations:
          summary: The managers keep electing a new leader
          description: Check their disks, and the network with `swarmlet net check`.
      - alert: SwarmletIngressErrors
        expr: >-
          sum without (instance, code) (rate(swarmlet_ingress_requests_total{code="5xx"}[5m]))
          / sum without (instance, code) (rate(swarmlet_ingress_requests_total[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "More than 5% of the requests to {{ $labels.service }} fail"
      - alert: SwarmletIngressSlow
        expr: histogram_quantile(0.5, sum without (instance) (rate(swarmlet_ingress_request_duration_seconds_bucket[5m]))) > 2.5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Most requests to {{ $labels.service }} take more than 2.5 seconds"
