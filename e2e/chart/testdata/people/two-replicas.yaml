# Two replicas, so that nodes can be drained.
defaults:
  replicas: 2
  pdb: {enabled: true, minAvailable: 1}
  topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, matchLabelKeys: [pod-template-hash]}
