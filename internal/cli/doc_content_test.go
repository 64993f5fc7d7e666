package cli

import (
	"regexp"
	"strings"
	"testing"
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
		"docs/guides/migrate.md":          {"migrate", "rollback", "roll back", "compatibility", "canary"},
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
			"upstream", "upstream connect error", "503", "RBAC: access denied",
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
		text := readPage(t, repoRoot+page)
		for _, term := range terms {
			if !regexp.MustCompile(`(?i)\b` + regexp.QuoteMeta(term)).MatchString(text) {
				t.Errorf("a search for %q does not find %s", term, page)
			}
		}
	}
}

// benchmarkCell returns one cell of a scenario's table in BENCHMARKS.md,
// without its unit and ratio.
func benchmarkCell(t *testing.T, report, scenario, proxy, column string) string {
	t.Helper()
	_, section, _ := strings.Cut(report, "\n**"+scenario+"**")
	section, _, _ = strings.Cut(section, "\n**")
	rows := map[string][]string{}
	for line := range strings.Lines(section) {
		if cells := strings.Split(strings.Trim(line, "| \n"), " | "); len(cells) > 1 {
			rows[cells[0]] = cells
		}
	}
	for i, name := range rows["Proxy"] {
		if name == column && i < len(rows[proxy]) {
			return strings.Fields(rows[proxy][i])[0]
		}
	}
	t.Fatalf("BENCHMARKS.md has no %s for %s in %s", column, proxy, scenario)
	return ""
}

// TestReadmeMatchesBenchmarks verifies that the measurements in README.md match
// those in BENCHMARKS.md.
func TestReadmeMatchesBenchmarks(t *testing.T) {
	readme, report := readPage(t, repoRoot+"README.md"), readPage(t, repoRoot+"BENCHMARKS.md")
	for _, row := range []struct{ label, scenario, column string }{
		{"396 concurrent requests | Throughput", "4x99", "requests/s"},
		{"396 concurrent requests | CPU per request", "4x99", "CPU per request"},
		{"2,000 requests/s | CPU per request", "small", "CPU per request"},
		{"2,000 requests/s | P50 latency", "small", "p50"},
		{"Idle | Memory", "idle", "memory"},
		{"9,900 idle client connections | Memory", "idle-9900", "memory"},
		{"10,000 Services | Memory", "services-10000", "memory"},
	} {
		cells := regexp.MustCompile(regexp.QuoteMeta(row.label) + ` \| (\S+) \S+ \| (\S+) `).FindStringSubmatch(readme)
		if cells == nil {
			t.Errorf("README.md has no row %q", row.label)
			continue
		}
		for i, proxy := range []string{"waypoint", "envoy"} {
			got := strings.ReplaceAll(cells[i+1], ",", "")
			if want := benchmarkCell(t, report, row.scenario, proxy, row.column); got != want {
				t.Errorf("%s, %s: README.md has %s, BENCHMARKS.md has %s", row.label, proxy, got, want)
			}
		}
	}
}
