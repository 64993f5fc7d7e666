# A busy namespace, with autoscaling, zone spreading, a disruption budget and a long drain time.
defaults:
  hpa:
    enabled: true
    maxReplicas: 10
  pdb:
    enabled: true
    minAvailable: 50%
  drain:
    exitOnZeroActiveConnections: true
    terminationGracePeriodSeconds: 300
  # Rebalances load onto new pods within about ten minutes.
  connections:
    maxAge: 10m
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: ScheduleAnyway
  seccompProfile:
    type: RuntimeDefault
waypoints:
  - name: waypoint
    hpa:
      # Longer than the grace period, so each pod drains before the next one stops.
      behavior:
        scaleDown:
          policies:
            - {type: Pods, value: 1, periodSeconds: 300}
