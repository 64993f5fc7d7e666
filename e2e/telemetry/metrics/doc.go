// Package metrics tests the waypoint's metrics as users see them. A real istiod
// configures a waypoint, and clients send traffic through it. Prometheus's own
// code then scrapes the metrics as in a cluster and evaluates the queries that
// dashboards use.
//
// The stable interface is recorded in testdata/metrics.txt, which has every
// label set that testdata/traffic.txt produces, and in the lists of
// contract_test.go, which are independent of the code under test.
// Renaming a metric or label in either place breaks the dashboards and alerts
// of all users.
package metrics
