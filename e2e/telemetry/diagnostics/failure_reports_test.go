package diagnostics

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	istiolog "istio.io/istio/pkg/log"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

func TestMain(m *testing.M) {
	for _, s := range istiolog.Scopes() { // istiod's logs are verbose
		s.SetOutputLevel(istiolog.NoneLevel)
	}
	code := m.Run()
	_ = os.Remove(fake.AccessLogPath()) // the file may not exist
	os.Exit(code)
}

// TestFailureCauseIsReportedConsistently provokes each request failure that is
// described in testdata. It verifies that the client's status, the log, the
// /top admin endpoint and the metrics report the same cause and the same
// troubleshooting hint.
func TestFailureCauseIsReportedConsistently(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	testutil.NoError(t, err)
	if len(files) == 0 {
		t.Fatal("found no testdata/*.txt files, want at least one")
	}
	keys := httptest.NewServer(http.NotFoundHandler()) // a JWKS endpoint that always returns 404
	t.Cleanup(keys.Close)
	old, oldFile := newExpiredCert(t)
	misbehavingPodApps["expired"] = tlsServerImage(old)
	manifests := strings.NewReplacer("{keys}", keys.URL, "{expired}", oldFile)
	// These placeholders make request headers exceed the size limit or the
	// count limit.
	var many strings.Builder
	for i := range 101 {
		fmt.Fprintf(&many, " x-%d:y", i)
	}
	requestReplacer := strings.NewReplacer("{long}", strings.Repeat("y", 61<<10), "{many}", many.String(),
		"{other audience}", bearerTokenHeader(`"aud":"other"`), "{future}",
		bearerTokenHeader(`"aud":"shop","nbf":4102444800`))
	for _, path := range files {
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
			f, log := readFailureTable(t, path), &logRecorder{}
			m := fake.Start(t, fake.Options{
				MeshConfig: f.meshConfig,
				Manifests:  manifests.Replace(f.manifests),
				DNSRecords: f.dnsRecords,
				Images:     misbehavingPodApps,
				LogHandler: slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelInfo}),
			})
			w := &meshWithDiagnostics{m, log, startAdmin(t, m.Waypoint)}
			if f.yamlToApplyAfterStartup != "" {
				m.Istiod.Apply(f.yamlToApplyAfterStartup)
			}
			for _, c := range f.cases {
				t.Run(c.String(), func(t *testing.T) {
					live := w.streamFailedRequestsFromTap(t)
					for _, line := range c.requestLines {
						m.RunFixtureLine(t, requestReplacer.Replace(line))
					}
					testutil.Eventually(t, "all reports to show the failure", func() error { return w.checkFailureReports(&c) })
					if c.calledService != "" {
						w.checkServiceAttribution(t, &c, live)
					}
				})
			}
		})
	}
}

// A meshWithDiagnostics is a mesh together with its waypoint's log and admin
// server.
type meshWithDiagnostics struct {
	mesh  *fake.Mesh
	log   *logRecorder
	admin *admin.Server
}

// checkFailureReports verifies that the waypoint's log, its /top admin endpoint
// and its metrics all report the request failure that r describes. The error
// names the first of them that does not.
func (w *meshWithDiagnostics) checkFailureReports(r *failureCase) error {
	var top admin.TopResponse
	if err := json.Unmarshal(w.httpGet(w.admin.AdminAddr().String(), "/top"), &top); err != nil {
		return err
	}
	scrape := string(w.httpGet(w.admin.PrometheusAddr().String(), "/stats/prometheus"))
	matchesRow := func(reason, lookAt string) bool {
		return strings.Contains(reason, r.wantReason) && strings.Contains(lookAt, r.wantHint)
	}
	matchesGroup := func(c diagnosis.FailureCount) bool { return matchesRow(c.Reason, c.TroubleshootingHint) }
	var logged, series string
	shown := false
	switch {
	case r.wantCause != "":
		logged = " failed\" .* cause=" + r.wantCause + " "
		series = `waypoint_failures_total{cause="` + r.wantCause + `"}`
		for _, f := range top.FailureCounts {
			shown = shown || (f.Cause.String() == r.wantCause && matchesRow(f.Reason, f.TroubleshootingHint))
		}
	case r.wantDenyingPolicy != "":
		logged = " denied\" .* policy=" + r.wantDenyingPolicy + " "
		series = `waypoint_authz_decisions_total{policy="` + r.wantDenyingPolicy + `"`
		shown = slices.ContainsFunc(top.Decisions, func(p admin.DecisionCount) bool {
			return p.Policy == r.wantDenyingPolicy && p.Result == "denied" && p.Decisions > 0
		}) && slices.ContainsFunc(top.Denials, func(d *tap.Request) bool { return matchesRow(d.Reason, r.wantHint) })
	case r.wantRetried != "":
		logged = `needed a retry".* cause=` + r.wantRetried + " "
		series = "istio_requests_total{"
		shown = slices.ContainsFunc(top.Retried, matchesGroup) &&
			slices.ContainsFunc(top.RouteCounts, func(c metrics.RouteCounts) bool { return c.Retries > 0 })
	case r.wantSkipped != "":
		logged = `skipped a broken filter".* cause=` + r.wantSkipped + " "
		series = `waypoint_problems{problem="failing_open"}`
		shown = slices.ContainsFunc(top.FailedOpen, matchesGroup)
	case r.applicationStatus != "":
		logged = `application responded.* status=` + r.applicationStatus + " "
		series = "istio_requests_total{"
		shown = slices.ContainsFunc(top.AppClientErrors, matchesGroup)
		// Istio's metric has no response flag for a status that the application
		// sent.
		scrape = strings.Join(slices.DeleteFunc(strings.SplitAfter(scrape, "\n"), func(line string) bool {
			return !strings.Contains(line, `response_code="`+r.applicationStatus+`"`) ||
				!strings.Contains(line, `response_flags="-"`)
		}), "")
	default:
		logged = "problem=" + r.wantConfigProblem + " "
		series = `waypoint_problems{problem="` + r.wantConfigProblem + `"}`
		for _, p := range top.Problems {
			shown = shown || (string(p.Kind) == r.wantConfigProblem && matchesRow(p.Reason, p.Hint))
		}
	}
	if r.calledService != "" && r.wantDenyingPolicy == "" {
		logged += ".*service=" + r.calledService + "."
	}
	if !w.log.hasLineWith(append(strings.Split(logged, ".*"), r.wantReason, r.wantHint)...) {
		return fmt.Errorf("the log has no %s with reason %q and %q:\n%s", logged, r.wantReason, r.wantHint, w.log)
	}
	if !shown {
		return fmt.Errorf("/top has no matching entry: failures %+v, policies %+v, problems %+v", top.FailureCounts,
			top.Decisions, top.Problems)
	}
	if !hasNonzeroSeries(scrape, series) {
		return fmt.Errorf("%s is missing or 0, want a positive value", series)
	}
	return w.checkRecent(r)
}

// checkRecent verifies that /recent has the request that c describes.
func (w *meshWithDiagnostics) checkRecent(c *failureCase) error {
	if c.wantConfigProblem != "" {
		return nil // it belongs to no request
	}
	body := w.httpGet(w.admin.AdminAddr().String(), "/recent")
	var recent admin.RecentResponse
	if err := json.Unmarshal(body, &recent); err != nil {
		return err
	}
	for _, got := range recent.Requests {
		if (got.RespondedBy == "application" && strconv.Itoa(got.Status) == c.applicationStatus) ||
			(got.Cause == c.wantCause && strings.Contains(got.Reason+got.Retried+got.FailedOpen, c.wantReason)) {
			return nil
		}
	}
	return fmt.Errorf("/recent has no request with the reason %q: %s", c.wantReason, body)
}

// hasNonzeroSeries reports whether scrape has a nonzero series that starts
// with the prefix series. It ignores series with result="allowed".
func hasNonzeroSeries(scrape, series string) bool {
	for line := range strings.Lines(scrape) {
		if strings.HasPrefix(line, series) && !strings.HasSuffix(line, " 0\n") &&
			!strings.Contains(line, `result="allowed"`) {
			return true
		}
	}
	return false
}

func (w *meshWithDiagnostics) httpGet(addr, path string) []byte {
	w.mesh.T.Helper()
	resp, err := http.Get("http://" + addr + path)
	testutil.NoError(w.mesh.T, err)
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	testutil.NoError(w.mesh.T, err)
	return b
}

// startAdmin starts the admin servers of s on free ports.
func startAdmin(t *testing.T, s *waypoint.Server) *admin.Server {
	t.Helper()
	const any = "127.0.0.1:0"
	a := admin.New(admin.DataSources{Proxy: s, Version: "0.0.0", LogLevel: new(slog.LevelVar)},
		admin.Options{
			AdminAddr:      any,
			StatusAddr:     any,
			HealthAddr:     any,
			PrometheusAddr: any,
			Logger:         slog.New(slog.DiscardHandler),
		})
	testutil.NoError(t, a.Listen())
	go func() { _ = a.Run(t.Context()) }() // runs until the test ends
	t.Cleanup(a.Close)
	return a
}

// A logRecorder is an [io.Writer] that records the lines of the proxy's log.
type logRecorder struct {
	mu      sync.Mutex
	entries []string
}

func (l *logRecorder) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, string(bytes.TrimSpace(b)))
	return len(b), nil
}

// hasLineWith reports whether a single line contains all of parts. It unescapes
// the quotes in each line before comparing.
func (l *logRecorder) hasLineWith(parts ...string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.entries, func(line string) bool {
		unescaped := strings.ReplaceAll(line, `\"`, `"`)
		return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(unescaped, part) })
	})
}

func (l *logRecorder) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(l.entries, "\n")
}
