// Package multicluster tests gowaypoint in a mesh of two clusters on separate
// networks, as a waypoint and as the east-west gateway.
//
//	sudo make multicluster
//
// All scenarios run twice: with Envoy as the gateway of both clusters, and then
// with gowaypoint. The waypoints always run gowaypoint. A last test installs the
// Helm chart in both clusters. The environment variables of package lab apply, so
// GOWAYPOINT_LAB_ZTUNNEL selects a real ztunnel.
//
// Three things hide a broken path to the other cluster:
//   - Retries, while a local pod is ready. Scale the local pods to 0.
//   - Open tunnels, which outlive a changed Service. Restart the waypoint.
//   - ztunnel's preference for the local waypoint. Scale it to 0.
package multicluster
