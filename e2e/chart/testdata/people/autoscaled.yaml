# Autoscaling by CPU, with a disruption budget as a percentage.
defaults:
  hpa: {enabled: true, minReplicas: 3, maxReplicas: 20}
  pdb: {enabled: true, maxUnavailable: 25%}
