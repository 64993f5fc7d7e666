# Metadata that deployment tools use.
defaults:
  deploymentAnnotations: {argocd.argoproj.io/sync-wave: "2", reloader.stakater.com/auto: "true"}
  deploymentLabels: {team: mesh}
  gatewayAnnotations: {argocd.argoproj.io/sync-wave: "1"}
