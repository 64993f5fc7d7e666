// Package accesslog compares access logs: the same requests through our waypoint and through a real Envoy, on the configuration
// of istiod's in package bench/mesh, with every operator that Envoy has. testdata/faults.txt lists the requests, each of which really goes
// well or wrong; operators.txt what each operator prints of them; filters.txt filters, which have to pass the same ones; and
// differences.txt explains where flags and details differ, services.txt where what log services are sent does.
package accesslog
