# Dedicated nodes.
defaults:
  nodeSelector: {node.kubernetes.io/role: mesh}
  tolerations:
    - {key: dedicated, operator: Equal, value: mesh, effect: NoSchedule}
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
    - {operator: Exists}
  priorityClassName: system-cluster-critical
