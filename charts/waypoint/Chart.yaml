apiVersion: v2
name: waypoint
description: gowaypoint, a replacement for Envoy as an Istio ambient waypoint proxy
type: application
# The chart and the image are released together; image.tag defaults to appVersion.
version: 0.1.0
appVersion: 0.1.0
# PodDisruptionBudget.unhealthyPodEvictionPolicy is stable from 1.31.
kubeVersion: ">=1.31.0-0"
home: https://github.com/gowaypoint/gowaypoint
keywords: [istio, ambient, waypoint, service-mesh]
