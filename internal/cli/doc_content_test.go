package cli

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDocsContainSearchTerms verifies that a reader who searches for a common
// technical term finds the page that covers the topic.
func TestDocsContainSearchTerms(t *testing.T) {
	for page, terms := range map[string][]string{
		"BENCHMARKS.md":                   {"benchmark", "latency", "throughput", "P99"},
		"SECURITY.md":                     {"vulnerability", "threat model"},
		"charts/waypoint/README.md":       {"Helm", "OpenShift", "PodMonitor"},
		"docs/getting-started/install.md": {"install", "prerequisites", "container image"},
		"docs/guides/access-logs.md":      {"access log", "CEL", "response flag"},
		"docs/guides/extensions.md":       {"Wasm", "WebAssembly", "Lua", "WAF", "middleware"},
		"docs/guides/migrate.md": {
			"migrate", "rollback", "roll back", "compatibility", "canary", "pull secret", "all waypoints", "GitOps",
			"Argo CD", "Flux", "shared waypoint",
		},
		"docs/guides/monitoring.md": {
			"tracing", "OpenTelemetry", "Zipkin", "Jaeger", "Prometheus", "Grafana", "Kiali", "log level",
			"dashboard", "pprof",
		},
		"docs/guides/production.md": {
			"high availability", "graceful shutdown", "autoscaling", "sizing", "PodDisruptionBudget",
		},
		"docs/guides/security.md": {"JWT", "external authorization", "X-Forwarded-For", "client IP", "SPIRE", "bypass"},
		"docs/guides/traffic-management.md": {
			"timeout", "retry", "retries", "circuit breaker", "outlier detection", "rate limit", "egress",
			"TLS origination", "response header", "CORS", "load balancing", "locality", "fault injection",
			"traffic split", "mirroring", "sticky sessions", "health check", "redirect",
		},
		"docs/guides/troubleshooting.md": {
			"upstream", "upstream connect error", "503", "RBAC: access denied", "ImagePullBackOff", "CrashLoop",
			"OOMKilled", "no shell", "report a bug",
		},
		"docs/guides/upgrade.md":                     {"upgrade", "downgrade", "uninstall"},
		"docs/concepts/memory.md":                    {"OOM", "load shedding", "flow control", "GOMEMLIMIT"},
		"docs/concepts/request-flow.md":              {"HBONE", "ztunnel", "xDS", "glossary"},
		"docs/concepts/security-model.md":            {"mTLS", "FIPS", "certificate rotation", "PeerAuthentication"},
		"docs/concepts/unsupported-configuration.md": {"unsupported", "fails closed", "NACK"},
		"docs/reference/compatibility.md":            {"backward compatible", "deprecated"},
		"docs/reference/features.md": {
			"supported versions", "multicluster", "WebSocket", "gRPC", "IPv6", "dual-stack", "HTTP/3", "compression",
			"sidecar", "PROXY protocol",
		},
		"docs/reference/limits.md":   {"header size", "denial-of-service", "cardinality", "clock skew"},
		"docs/reference/settings.md": {"environment variable"},
	} {
		text := testutil.ReadFile(t, repoRoot+page)
		for _, term := range terms {
			if !regexp.MustCompile(`(?i)\b` + regexp.QuoteMeta(term)).MatchString(text) {
				t.Errorf("a search for %q does not find %s", term, page)
			}
		}
	}
}

// TestReadmeMatchesBenchmarks verifies that the performance table in README.md
// is an excerpt of the table at the top of BENCHMARKS.md. It may omit rows, and
// columns on the right.
func TestReadmeMatchesBenchmarks(t *testing.T) {
	_, section, _ := strings.Cut(testutil.ReadFile(t, repoRoot+"README.md"), "\n## Performance\n")
	section, _, _ = strings.Cut(section, "\n## ")
	headlines, _, _ := strings.Cut(testutil.ReadFile(t, repoRoot+"BENCHMARKS.md"), "\n## ")
	rows := regexp.MustCompile(`(?m)^\| .* \|$`).FindAllString(section, -1)
	if len(rows) < 2 {
		t.Fatal("README.md has no table in its Performance section")
	}
	for _, row := range rows {
		if !strings.Contains(headlines, "\n"+row) {
			t.Errorf("README.md has a row that the first table of BENCHMARKS.md lacks:\n%s", row)
		}
	}
}

func TestReadmeCountsIstioTestsLikeReport(t *testing.T) {
	report := testutil.ReadFile(t, repoRoot+"e2e/gatewayapi/reports/istio.md")
	total := regexp.MustCompile(`lists all (\d+) tests`).FindStringSubmatch(report)[1]
	passed := regexp.MustCompile(`passes (\d+) tests`).FindStringSubmatch(report)[1]
	want := "[Istio's " + total + " ambient integration tests](e2e/gatewayapi/reports/istio.md), it passes the " + passed
	if !strings.Contains(testutil.ReadFile(t, repoRoot+"README.md"), want) {
		t.Errorf("README.md does not say %q, as the report of Istio's tests does", want)
	}
}

// TestSecurityPolicyListsUnsafe verifies that SECURITY.md names every package of
// the product that imports unsafe.
func TestSecurityPolicyListsUnsafe(t *testing.T) {
	_, section, _ := strings.Cut(testutil.ReadFile(t, repoRoot+"SECURITY.md"), "\n## Uses of unsafe\n")
	section, _, _ = strings.Cut(section, "\n## ")
	root := os.DirFS(repoRoot)
	for _, dir := range []string{"authz", "cmd", "extend", "internal", "telemetry", "waypoint", "xdsclient"} {
		testutil.NoError(t, fs.WalkDir(root, dir, func(name string, _ fs.DirEntry, err error) error {
			if err != nil || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(token.NewFileSet(), repoRoot+name, nil, parser.ImportsOnly)
			if err != nil {
				return err
			}
			for _, spec := range file.Imports {
				if spec.Path.Value == `"unsafe"` && !strings.Contains(section, "`"+path.Dir(name)+"`") {
					t.Errorf("%s imports unsafe, but SECURITY.md does not list its package", name)
				}
			}
			return nil
		}))
	}
}
