# Every chart value is set to something other than its default. TestAllValuesCanBeOverridden
# reports missing values, and the lab applies the result to a real API server.
waypoints:
  - name: scaled
    namespace: shop
    serviceAccount: runner
    createServiceAccount: true
    servesServiceAccount: cart
  - name: fixed
    namespace: shop
    createServiceAccount: false
    serviceAccount: runner
    hpa: {enabled: false}
    pdb: {enabled: false}
istio:
  revision: canary
  revisionTag: prod
  namespace: istio-canary
  discoveryAddress: istiod.example:15012
  caAddress: ca.example:443
  clusterDomain: cluster.example
  trustDomain: mesh.example
  meshID: mesh
  clusterName: east
  network: east
  pilotCertProvider: custom
  trustBundleName: roots
  crlConfigMapName: every-crl
  clusterTrustBundle: true
  platform: openshift
dashboards:
  enabled: true
  namespace: shop
  labels: {grafana_dashboard: "yes"}
  annotations: {grafana_folder: Istio}
prometheusRule:
  enabled: true
  namespace: shop
  labels: {release: prometheus}
extraObjects:
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: further, namespace: shop}, data: {a: b}}
defaults:
  for: workload
  allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: shop}}}}
  image:
    repository: registry.example/waypoint
    tag: v1
    digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
    pullPolicy: Always
    pullSecrets: [{name: registry}]
  replicas: 3
  rollingUpdate: {maxSurge: 25%, maxUnavailable: 1}
  resources:
    requests: {cpu: 200m, memory: 256Mi}
    limits: {cpu: "4", memory: 2Gi}
  logging: {proxy: info, component: "rbac:debug", agent: "default:debug", json: true}
  drain: {terminationDrainSeconds: 7, exitOnZeroActiveConnections: true, minimumDrainSeconds: 6, terminationGracePeriodSeconds: 40}
  connections: {maxAge: 10m, maxStreams: 500, jitterPercent: 10}
  trustedGateways: [cluster.local/ns/istio-ingress/sa/*]
  keepEscapedSlashes: [shop/gitlab]
  hpa:
    enabled: true
    minReplicas: 3
    maxReplicas: 9
    metrics:
      - type: Resource
        resource: {name: memory, target: {type: Utilization, averageUtilization: 70}}
    behavior:
      scaleDown:
        stabilizationWindowSeconds: 600
        selectPolicy: Max
        policies: [{type: Percent, value: 10, periodSeconds: 120}]
      scaleUp:
        stabilizationWindowSeconds: 10
        selectPolicy: Min
        policies: [{type: Pods, value: 1, periodSeconds: 30}]
  pdb: {enabled: true, minAvailable: 50%, unhealthyPodEvictionPolicy: IfHealthyBudget}
  podMonitor: {enabled: true, labels: {release: prometheus}, interval: 15s}
  networkPolicy: {enabled: true}
  gatewayAnnotations: {example.com/a: b}
  gatewayLabels: {example.com/a: b}
  podAnnotations: {example.com/a: b}
  podLabels: {example.com/a: b}
  serviceAnnotations: {example.com/a: b}
  serviceAccountAnnotations: {example.com/a: b}
  proxyConfig: {concurrency: 2}
  proxyMetadata: {ISTIO_META_ENABLE_HBONE: "true", A: b}
  env: [{name: GOWAYPOINT_X, value: "1"}]
  initContainers: [{name: first, image: registry.example/first}]
  additionalContainers: [{name: beside, image: registry.example/beside}]
  lifecycle: {preStop: {sleep: {seconds: 1}}}
  dnsPolicy: Default
  dnsConfig: {options: [{name: ndots, value: "1"}]}
  ipFamilyPolicy: SingleStack
  ipFamilies: [IPv4]
  deploymentAnnotations: {example.com/a: b}
  deploymentLabels: {example.com/a: b}
  volumes: [{name: extra, emptyDir: {}}]
  volumeMounts: [{name: extra, mountPath: /extra}]
  nodeSelector: {disk: ssd}
  tolerations: [{key: a, operator: Exists, effect: NoSchedule}]
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 1, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {a: b}}}}
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway}]
  priorityClassName: system-cluster-critical
  seccompProfile: {type: Unconfined}
