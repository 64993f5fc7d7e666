// Package accesslog compares the access logs of gowaypoint and a real Envoy. It
// sends the same requests through both, using the istiod-generated
// configuration from e2e/internal/testmesh and every format operator that Envoy
// has.
//
// The testdata directory contains:
//   - faults.txt, the requests, each of which causes a real success or failure
//   - operators.txt, the value that each operator logs for those requests
//   - filters.txt, access log filters that must select the same requests in
//     both proxies
//   - differences.txt, the known differences in response flags and details,
//     with reasons
//   - services.txt, the known differences in the entries sent to log services,
//     with reasons
package accesslog
