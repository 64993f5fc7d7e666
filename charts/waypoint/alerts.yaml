# Alerts about gowaypoint: the spec of the chart's PrometheusRule, and a file for rule_files of Prometheus. What each is about, and what to do: docs/guides/alerts.md.
groups:
- name: gowaypoint
  rules:
  - alert: WaypointServesNobody
    expr: max by (namespace, pod) (waypoint_config_behind{serves="nobody"}) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} answers 500 for part of its configuration"
  - alert: WaypointConfigurationBehind
    expr: max by (namespace, pod, part) (waypoint_config_behind_seconds{serves="last_good"}) > 60
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} serves an old version of {{ $labels.part }}: the newest cannot be honoured"
  - alert: WaypointWithoutIstiod
    expr: waypoint_problems{problem="istiod_away"} > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} gets no configuration from istiod"
  - alert: WaypointCertificateEnds
    expr: waypoint_problems{problem="certificate"} > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} has no certificate, or one that ends and is not renewed"
  - alert: WaypointRefusesClients
    expr: waypoint_problems{problem="clients_refused"} > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "Connections to {{ $labels.namespace }}/{{ $labels.pod }} fail over certificates: it and its clients trust different CAs"
  - alert: WaypointPortClosed
    expr: waypoint_problems{problem="port_closed"} > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} cannot open a port that istiod wants"
  - alert: WaypointServiceDown
    expr: waypoint_problems{problem="service_down"} > 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "A service that {{ $labels.namespace }}/{{ $labels.pod }} asks about requests gives no answer: authorization, rate limits, or keys of tokens"
  - alert: WaypointNearMemoryLimit
    expr: waypoint_heap_bytes > 0.9 * waypoint_memory_limit_bytes or rate(waypoint_hbone_streams_overload_total[5m]) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} is short of memory"
  - alert: WaypointNearDescriptorLimit
    expr: rate(waypoint_connections_without_descriptor_total[5m]) > 0
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} refuses connections: too many files are open"
  - alert: WaypointEndpointsFail
    expr: >-
      sum by (destination_service_namespace, destination_service_name) (rate(istio_requests_total{reporter="waypoint",response_flags=~".*(UF|UC|UH|UT|URX|NC|UPE|UR|LR|DF).*"}[5m]))
      > 0.01 * sum by (destination_service_namespace, destination_service_name) (rate(istio_requests_total{reporter="waypoint"}[5m]))
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "More than 1 % of the requests to {{ $labels.destination_service_name }}.{{ $labels.destination_service_namespace }} get no answer from a pod, or none that is HTTP"
  - alert: WaypointCannotDecide
    expr: sum by (namespace, pod, cause) (rate(waypoint_failures_total{cause=~"authorization_service|token_keys_missing|rate_limit_service"}[5m])) > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} refuses requests because nobody answers whether they may pass ({{ $labels.cause }})"
  - alert: WaypointTelemetryLost
    expr: >-
      sum by (namespace, pod) (rate(waypoint_access_log_dropped_total[5m]) + rate(waypoint_access_log_errors_total[5m])
      + rate(waypoint_access_log_entries_dropped_total[5m]) + rate(waypoint_access_log_entries_failed_total[5m])
      + rate(waypoint_spans_dropped_total[5m]) + rate(waypoint_spans_failed_total[5m])) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.namespace }}/{{ $labels.pod }} loses log lines or spans"
