# Long-lived streams.
defaults:
  drain: {exitOnZeroActiveConnections: true, minimumDrainSeconds: 10, terminationGracePeriodSeconds: 3600}
  connections: {maxAge: 30m, maxStreams: 1000}
  trustedGateways: ["cluster.local/ns/istio-ingress/sa/*"]
