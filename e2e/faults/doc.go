// Package faults injects faults into the environment of a running waypoint.
//
// cells.md is a matrix of every fault that can occur while the waypoint waits
// for a peer, with the result that the client then sees. TestFaultMatrix runs
// each row:
//
//	go test ./faults -v   # every row, with its measurements
//	go test ./faults -v -run 'TestFaultMatrix/endpoint/response/reset'   # one row
//
// Each party in the matrix (scenarios_test.go,
// controlplane_test.go, client_faults_test.go,
// files_test.go) gets a separate waypoint process, with the
// configuration that istiod generates from testdata/mesh.yaml. Every peer of
// the waypoint is behind a relay (relay_test.go) that injects
// the faults. fault_matrix_test.go sends requests to an unaffected service
// throughout, and resource_leaks_test.go compares the waypoint's resource usage
// before and after.
//
// The other tests cover faults that need a dedicated setup: a log that is
// blocked from startup, and file descriptor exhaustion. TestSoak (build tag
// lab) cycles through faults, pushes and certificate rotations for a minute or
// an hour, and checks that resource usage does not grow.
package faults
