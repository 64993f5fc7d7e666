# The cluster has no capacity for an extra pod.
defaults:
  replicas: 3
  rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  pdb: {enabled: true}
