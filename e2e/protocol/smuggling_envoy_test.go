//go:build envoy

package protocol

import (
	"context"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestSmugglingComparedWithEnvoy verifies that the "envoy:" lines of the case
// file match a real Envoy, and that gowaypoint never forwards more requests
// than Envoy does.
func TestSmugglingComparedWithEnvoy(t *testing.T) { smugglingCases.runAgainstEnvoy(t) }

func TestHTTP2ToHTTP1ComparedWithEnvoy(t *testing.T) {
	http2ToHTTP1Cases.runAgainstEnvoy(t)
}

func TestResponseFramingComparedWithEnvoy(t *testing.T) {
	responseFramingCases.runResponseCases(t, newEnvoyThatStripsURLFragments(),
		func(c *rawHTTPCase) *[]string { return &c.wantEnvoyResults })
}

func (f *caseFile) runAgainstEnvoy(t *testing.T) {
	t.Helper()
	f.parallelUnlessUpdatingGoldens(t)
	intro, cases := f.readCases(t)
	r := &recordingBackend{}
	e := startProxyAndPod(t, newEnvoyThatStripsURLFragments(), r.serve)
	for i, got := range sendCases(t, e, r, cases, f.sendBytesAndSummarizeResponses) {
		c := cases[i]
		switch {
		case matchesExpectedLines(got, c.wantEnvoyResults):
		case golden.Updating():
			c.wantEnvoyResults = got
		default:
			t.Errorf("%s: Envoy's results:\n%s\nwant\n%s",
				c.title, strings.Join(got, "\n"), strings.Join(c.wantEnvoyResults, "\n"))
		}
		ours, theirs := countForwardedRequests(c.wantWaypointResults), countForwardedRequests(c.wantEnvoyResults)
		if ours > theirs {
			t.Errorf("%s: the waypoint forwards %d requests, want at most Envoy's %d", c.title, ours, theirs)
		}
	}
	for _, problem := range r.findAmbiguouslyFramedRequests() {
		t.Log("Envoy: ", problem)
	}
	if golden.Updating() {
		f.writeCases(t, intro, cases)
	}
}

// optionalResponseSuffix marks a line in a test case file that depends on
// timing in Envoy. When Envoy closes the connection after a response, the
// tunnel may close before the response is delivered. When Envoy resets a
// stream, it may or may not have forwarded the request headers.
const optionalResponseSuffix = " (may be lost)"

// matchesExpectedLines reports whether got, the lines that describe the outcome
// of a test case, match the expected lines want. Expected lines that end in
// optionalResponseSuffix are optional.
func matchesExpectedLines(got, want []string) bool {
	for _, want := range want {
		response, lost := strings.CutSuffix(want, optionalResponseSuffix)
		if len(got) > 0 && got[0] == response {
			got = got[1:]
		} else if !lost {
			return false
		}
	}
	return len(got) == 0
}

// newEnvoyThatStripsURLFragments returns a ProxyKind that runs upstream Envoy
// with one runtime flag from Istio's bootstrap (pkg/bootstrap/config.go), the
// only one that matters to these tests. With that flag, Envoy strips a fragment
// from the path instead of rejecting the request.
func newEnvoyThatStripsURLFragments() proxyproc.ProxyKind {
	return proxyproc.ProxyKind{Name: "envoy",
		Start: func(ctx context.Context, s proxyproc.ProxySetup) (proxyproc.Proxy, error) {
			r, err := s.Config.GenerateXDSResources()
			if err != nil {
				return nil, err
			}
			text, err := testmesh.EnvoyBootstrap(r, s.Identity)
			if err != nil {
				return nil, err
			}
			return envoy.Start(ctx, envoy.Config{
				Bootstrap:     text,
				RuntimeValues: map[string]any{"envoy.reloadable_features.http_reject_path_with_fragment": false},
			})
		}}
}

// countForwardedRequests returns the number of requests that reached the pod,
// according to the lines that describe the outcome of a test case.
func countForwardedRequests(lines []string) (n int) {
	for _, l := range lines {
		if strings.Contains(l, ", body ") || strings.Contains(l, ", not a request") {
			n++
		}
	}
	return n
}
