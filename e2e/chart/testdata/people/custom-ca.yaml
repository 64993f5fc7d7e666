# Short-lived certificates from istio-csr.
istio: {caAddress: "cert-manager-istio-csr.cert-manager.svc:443"}
defaults:
  proxyMetadata: {SECRET_TTL: 1h}
  env: [{name: GOWAYPOINT_LOG_REASONS, value: "false"}]
