package fake

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
)

// unpredictable lists the fixtures that differ from Envoy for a reason other
// than their configuration, so that a dump cannot show the difference. A key is
// the name of a fixture, optionally followed by the target of a request.
var unpredictable = map[string]string{
	"change-connect-policy":    "an update affects open connections",
	"change-connection-policy": "an update affects open connections",
	"change-open-websocket":    "an update affects open connections",
	"change-service":           "an update affects open connections",
	"change-tls-names":         "an update affects open connections",
	"change-underscores":       "an update affects open connections",
	"tcp-policy-change-closes": "an update affects open connections",
	"ratelimit-local":          "an update does not refill a token bucket",
	"failure-endpoints":        "a Service has no endpoints",
	"tls-sha1-certificate":     "a backend has an old certificate",
	"tcp-server-first-denied":  "a backend sends first to a client that is denied",
	"policy-sni greeter:443":   "a backend sends first on a TLS port",

	"header-from-missing-claim":           "a token lacks a claim",
	"hidden-dots-under-an-expression":     "a path has another reading",
	"kept-escaped-slashes":                "a path has another reading",
	"logged-path-is-the-tested-path":      "a caller sends x-envoy-original-path",
	"lua-guard-error":                     "a script raises an error",
	"one-segment-grant-and-escaped-slash": "a path has another reading",
	"regex-rewrite-of-a-prefix":           "a path has another reading",
	"rewrite-splits-a-segment":            "a path has another reading",
	"suffix-grant-needs-no-parameter":     "a path has another reading",
	"suffix-in-path-parameter":            "a path has another reading",
}

// dumpOnly lists fixtures with unsupported filters or routes whose requests
// Envoy cannot serve, but whose configuration appears in its dump.
var dumpOnly = []string{"change-filter-unknown", "change-refusal-beside-mistake", "envoyfilter-mistake"}

// runFixtureWithPreflight runs a fixture on Envoy, and then gives preflight
// Envoy's dump of each version of the configuration. Preflight must predict
// exactly the services for which gowaypoint fails closed, and must report each
// service for which the fixture expects another outcome on Envoy.
func runFixtureWithPreflight(t *testing.T, path string) {
	f, err := readFixture(path)
	testutil.NoError(t, err)
	var m *Mesh
	if f.skipEnvoyReason == "" {
		m = RunFixture(t, path)
	} else {
		m = configureOnly(t, f)
	}
	text, err := os.ReadFile(path)
	testutil.NoError(t, err)
	reported := map[string]bool{} // by host; "" is all services
	anyFailure := false
	m.envoy.refreshDump()
	for _, s := range m.envoy.snapshots {
		dump, err := preflight.ReadConfigDump(bytes.NewReader(s.envoyDump))
		testutil.NoError(t, err)
		result, err := preflight.Check(dump, testExtensions)
		testutil.NoError(t, err)
		t.Logf("preflight:\n%s", result.Text())
		failing := map[string]bool{}
		for _, service := range result.Services {
			for _, finding := range service.Findings {
				switch {
				case finding.FailsClosed:
					failing[service.Host] = true
				case strings.Contains(finding.ImpactDescription, "proxyVersion"):
					if !bytes.Contains(text, []byte("kind: EnvoyFilter")) {
						t.Errorf("preflight attributes %s to an EnvoyFilter, but there is none", finding.Setting)
					}
					continue
				}
				reported[service.Host] = true
			}
		}
		anyFailure = anyFailure || len(failing) > 0
		got, want := slices.Sorted(maps.Keys(failing)), failingHosts(s)
		if !slices.Equal(got, want) {
			t.Errorf("preflight reports failures for %q, but gowaypoint fails for %q", got, want)
		}
	}
	if unsupported := len(f.wantUnsupported) > 0; anyFailure != unsupported {
		t.Errorf("preflight reports a failure: %t, want %t", anyFailure, unsupported)
	}
	name := strings.TrimSuffix(filepath.Base(path), ".txt")
	for _, s := range f.sections {
		for _, r := range s.requests {
			onEnvoy, _ := r.envoyExpectation()
			if onEnvoy == nil || unpredictable[name] != "" || unpredictable[name+" "+r.target] != "" {
				continue
			}
			if host := m.hostOf(r.target); !reported[host] && !reported[""] {
				t.Errorf("%s:%d: the outcome differs from Envoy's, but preflight reports nothing for %s; add the "+
					"difference to package preflight, or the fixture to the variable unpredictable",
					path, r.lineNumber, host)
			}
		}
	}
}

// configureOnly applies the manifests of a fixture whose requests Envoy cannot
// serve. Envoy may reject them.
func configureOnly(t *testing.T, f *fixture) *Mesh {
	o := Options{MeshConfig: f.meshConfig, DNSRecords: f.dnsRecords}
	if f.sections[0].name == "manifests" {
		o.Manifests = f.sections[0].text
	}
	m := Start(t, o)
	for _, s := range f.sections {
		switch s.name {
		case "apply":
			m.Istiod.Apply(m.expandPlaceholders(s.text))
			m.syncEnvoy()
		case "delete":
			m.Istiod.Delete(s.text)
			m.syncEnvoy()
		}
	}
	m.envoy.rejections = nil
	return m
}

var hostInResourceName = regexp.MustCompile(`\|([^|, ]+)(?:,|$)`)

// failingHosts returns the sorted hosts for which gowaypoint could not apply
// the configuration. The empty host stands for a part that all services share.
func failingHosts(s configSnapshot) (hosts []string) {
	for _, r := range s.report.Unapplied {
		host := ""
		if match := hostInResourceName.FindStringSubmatch(r.Resource); match != nil {
			host = match[1]
		}
		hosts = append(hosts, host)
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// hostOf returns the host name of the Service or ServiceEntry that the target
// of a fixture's request names.
func (m *Mesh) hostOf(target string) string {
	name, _, _ := strings.Cut(target, ":")
	if entry := m.Istiod.clusterObjects.objects["ServiceEntry default/"+name]; entry != nil {
		hosts, _, _ := unstructured.NestedStringSlice(entry.Object, "spec", "hosts")
		return hosts[0]
	}
	if !strings.Contains(name, ".") {
		name += ".default"
	}
	return name + ".svc.cluster.local"
}
