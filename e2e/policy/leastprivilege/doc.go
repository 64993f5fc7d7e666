// Package leastprivilege tests "waypoint authz observe", "suggest" and "ready"
// against a Prometheus server. The tests need the prometheus build tag, and the
// prometheus and promtool programs.
package leastprivilege
