# One waypoint with resources that fit a small cluster.
defaults:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {cpu: 500m, memory: 256Mi}
