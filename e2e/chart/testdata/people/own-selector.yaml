# A constraint that also counts other pods.
defaults:
  topologySpreadConstraints:
    - maxSkew: 2
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: ScheduleAnyway
      labelSelector: {matchLabels: {team: mesh}}
  podLabels: {team: mesh}
