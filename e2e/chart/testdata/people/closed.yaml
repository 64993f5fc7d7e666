# Only the mesh and Prometheus can connect.
defaults:
  networkPolicy: {enabled: true}
  podMonitor: {enabled: true, interval: 30s}
prometheusRule: {enabled: true}
