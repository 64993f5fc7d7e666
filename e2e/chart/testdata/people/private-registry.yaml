# A private registry, with the pull secret in Istio's format.
defaults:
  image:
    repository: registry.example/mesh/waypoint
    pullSecrets: [{name: registry}, other]
    pullPolicy: Always
