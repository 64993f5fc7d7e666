# A sidecar container and an init container.
defaults:
  volumes: [{name: logs, emptyDir: {}}]
  volumeMounts: [{name: logs, mountPath: /var/log/waypoint}]
  initContainers:
    - name: prepare
      image: registry.example/busybox:1
      command: [touch, /logs/access.log]
      volumeMounts: [{name: logs, mountPath: /logs}]
      securityContext: &restricted
        runAsNonRoot: true
        runAsUser: 1000
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
  additionalContainers:
    - name: shipper
      image: registry.example/fluent-bit:4
      volumeMounts: [{name: logs, mountPath: /logs}]
      securityContext: *restricted
