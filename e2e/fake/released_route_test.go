package fake

import (
	"os"
	"regexp"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// releasedRouteSuffix ends the name of a fixture's second run, with
// releasedRoute.
const releasedRouteSuffix = "@released"

// releasedRoute gives default routes the timeouts that they have in Istio 1.30
// and earlier. e2e/parity/forwarding also covers their retry policy.
const releasedRoute = `
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: released-route}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: HTTP_ROUTE
    match: {context: SIDECAR_INBOUND}
    patch: {operation: MERGE, value: {route: {max_stream_duration: {max_stream_duration: 0s, grpc_timeout_header_max: 0s}}}}
`

var (
	timerTopic = regexp.MustCompile(`timeout|deadline|retr[yi]|outlier|eject|percentage`)
	ownRoute   = regexp.MustCompile(`kind: (VirtualService|HTTPRoute|GRPCRoute)|applyTo: HTTP_ROUTE`)
)

// dependsOnDefaultRoute reports whether the fixture at path tests timeouts,
// retries or outlier detection without a route of its own.
func dependsOnDefaultRoute(path string) bool {
	return timerTopic.MatchString(path) && !ownRoute.Match(testutil.Must(os.ReadFile(path)))
}

// withReleasedRoute adds releasedRoute to the manifests of f, and returns f.
func withReleasedRoute(f *fixture) *fixture {
	if f.sections[0].name == "manifests" {
		f.sections[0].text += "\n---" + releasedRoute
	} else {
		f.sections = slices.Insert(f.sections, 0, fixtureSection{name: "manifests", text: releasedRoute})
	}
	return f
}
