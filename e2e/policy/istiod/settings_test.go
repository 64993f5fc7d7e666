package istiod

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/policy/istiod/builder"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// testMeshes returns the mesh configurations under which the sample policies
// are translated to Envoy filters. The first has Istio's default settings.
func testMeshes(t testing.TB) []*MeshSettings {
	t.Helper()
	raw := testutil.ReadFile(t, "testdata/mesh.yaml")
	var out []*MeshSettings
	for _, m := range []MeshSettings{
		{Name: "default"},
		{Name: "renamed", TrustDomain: "new-td", TrustDomainAliases: []string{"old-td"}},
		{Name: "aliases", TrustDomainAliases: []string{"old-td", "*-td", "example.org"}},
		{Name: "other root namespace, no providers", RootNamespace: "mesh-root", TrustDomain: "old-td"},
	} {
		providers := raw
		if m.RootNamespace != "" {
			providers = ""
		}
		complete, err := newMeshSettings(m, providers)
		testutil.NoError(t, err)
		out = append(out, complete)
	}
	return out
}

// newService returns a Kubernetes Service with the standard cluster-local host
// name.
func newService(namespace, name string) *builder.Service {
	return &builder.Service{Namespace: namespace, Name: name, Hostname: name + "." + namespace + ".svc.cluster.local"}
}

var defaultWaypointGateway = builder.Gateway{Namespace: "default", Name: "waypoint"}

// filterChainsUnderTest lists the waypoint filter chains for which the sample
// policies are translated. Most sample policies apply to the first chain.
var filterChainsUnderTest = []*WaypointFilterChainID{
	{"Service default/reviews", defaultWaypointGateway, newService("default", "reviews")},
	{"Service default/ratings", defaultWaypointGateway, newService("default", "ratings")},
	{"Service other/reviews", defaultWaypointGateway, newService("other", "reviews")},
	{
		"ServiceEntry default/external", defaultWaypointGateway,
		&builder.Service{Namespace: "default", Name: "external", Hostname: "external.example.com", External: true},
	},
	{"workloads", defaultWaypointGateway, nil},
	{"workloads behind other/waypoint", builder.Gateway{Namespace: "other", Name: "waypoint"}, nil},
	{
		"Service default/reviews behind other/waypoint", builder.Gateway{Namespace: "other", Name: "waypoint"},
		newService("default", "reviews"),
	},
	{
		"Service istio-system/reviews behind istio-system/waypoint",
		builder.Gateway{Namespace: "istio-system", Name: "waypoint"}, newService("istio-system", "reviews"),
	},
}

// startJWKSProxy starts an HTTP proxy that serves http://keys.test:8080, from
// which the JWT rules of the sample policies fetch their keys. Both istiod and
// authz/istio use this proxy, so that istiod's recorded responses contain the
// same URLs in every run.
func startJWKSProxy() *httptest.Server {
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "keys.test:8080" {
			http.Error(w, "no such host", http.StatusBadGateway)
			return
		}
		switch r.URL.Path {
		case "/keys":
			_, _ = w.Write([]byte(
				`{"keys": [{"kty": "RSA", "kid": "fetched", "e": "AQAB", "n": "xAE7eB6qugXyCAG3yhh7pkDkT65pHymX"}]}`))
		case "/openid/.well-known/openid-configuration":
			_, _ = w.Write(
				[]byte(`{"issuer": "http://keys.test:8080/openid", "jwks_uri": "http://keys.test:8080/keys"}`))
		default:
			http.NotFound(w, r)
		}
	}))
}

func TestMain(m *testing.M) {
	server := startJWKSProxy()
	// net/http reads it once, on first use.
	if err := os.Setenv("HTTP_PROXY", server.URL); err != nil {
		panic(err)
	}
	code := m.Run()
	server.Close()
	os.Exit(code)
}

func loadPolicyCorpus(t testing.TB) []*SamplePolicy {
	t.Helper()
	entries, err := ReadSamplePolicies("testdata/corpus")
	testutil.NoError(t, err)
	return entries
}

// validationMismatchesWithIstiod collects the test policies that istiod accepts
// and package authz/istio rejects, or the reverse, for comparison with a golden
// file. The map is keyed first by the heading of the file's section and then by
// policy. Its values are the error messages.
type validationMismatchesWithIstiod struct {
	goldenFile             string
	reasonsByReportSection map[string]map[string]string
}

func newValidationDifferences(release Release) *validationMismatchesWithIstiod {
	return &validationMismatchesWithIstiod{
		goldenFile:             filepath.Join("testdata", "differences", release.Name+".txt"),
		reasonsByReportSection: map[string]map[string]string{},
	}
}

func (wi *validationMismatchesWithIstiod) add(title, object, reason string) {
	if wi.reasonsByReportSection[title] == nil {
		wi.reasonsByReportSection[title] = map[string]string{}
	}
	reason = strings.Join(strings.Fields(reason), " ")
	if len(reason) > 200 {
		reason = strings.ToValidUTF8(reason[:200], "") + "…"
	}
	wi.reasonsByReportSection[title][object] = reason
}

// checkGolden compares the collected differences with the golden file. With
// -update, it rewrites the file first.
func (wi *validationMismatchesWithIstiod) checkGolden(t *testing.T) {
	t.Helper()
	var b strings.Builder
	for _, title := range slices.Sorted(maps.Keys(wi.reasonsByReportSection)) {
		b.WriteString("-- " + title + " --\n")
		for _, object := range slices.Sorted(maps.Keys(wi.reasonsByReportSection[title])) {
			b.WriteString(object + ": " + wi.reasonsByReportSection[title][object] + "\n")
		}
	}
	golden.Check(t, wi.goldenFile, b.String())
}
