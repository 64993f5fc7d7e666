// Package istiod compares the filters that authz/istio generates from policies
// with those that istiod generates, for each Istio release that authz/istio
// supports.
//
// Package builder calls istiod's code. The release in e2e's go.mod runs in this
// process. Older releases cannot be linked into the same binary, so their
// responses are recorded in testdata/answers.
//
// An older release that Istio still supports has its requirements in
// istio-<release>.mod. "make record" builds builder/cmd with them, and records its
// responses again. That is needed when the corpus or the pin changes, and the tests
// report it. The recording of a release that has ended is fixed test data, and the
// tests replay the cases that it holds.
//
// testdata/corpus holds the policies, in one file per topic. Each policy is
// compared by itself, in several meshes and for both HTTP and TCP chains.
// Thousands of combinations of policies are then compared too.
//
// build.sh builds any command against a release. The fixtures of e2e/fake use it
// for package xdsserver, and the lab uses it for pilot-discovery.
//
// To move a release to another version of Istio, or to add a release, run only
// these commands in e2e:
//
//	go get -modfile=policy/istiod/istio-1.31.mod istio.io/istio@VERSION
//	go list -modfile=policy/istiod/istio-1.31.mod -mod=mod -deps \
//		./policy/istiod/builder/cmd ./policy/istiod/xdsserver/cmd istio.io/istio/pilot/cmd/pilot-discovery
//
// Do not run go mod tidy, which would also consider the rest of e2e. The
// commands may need GONOSUMDB=istio.io/*, but later builds do not.
package istiod
