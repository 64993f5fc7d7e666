package cli

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

func TestRequestCommand(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		switch r.URL.Path {
		case "/missing":
			http.Error(w, "not here", http.StatusNotFound)
		case "/broken":
			http.Error(w, "broken", http.StatusInternalServerError)
		default:
			_, _ = io.WriteString(w, r.Method+" "+r.URL.String()+" "+string(b))
		}
	}))
	defer s.Close()
	for _, c := range []struct{ method, path, body, want, err string }{
		{"GET", "stats?filter=x", "", "GET /stats?filter=x", ""},
		{"post", "/logging", "level=debug", "POST /logging level=debug", ""},
		{"GET", "missing", "", "not here", ""},
		{"GET", "broken", "", "", "received unsuccessful status code 500"},
	} {
		var out bytes.Buffer
		err := sendAdminRequest(context.Background(), &out, s.URL, c.method, c.path, c.body)
		if (c.err == "" && (err != nil || !strings.Contains(out.String(), c.want))) ||
			(c.err != "" && (err == nil || !strings.Contains(err.Error(), c.err))) {
			t.Errorf("sendAdminRequest(%s %s) = %q, %v, want output %q and error %q",
				c.method, c.path, out.String(), err, c.want, c.err)
		}
	}
	cmd := newRootCommand()
	cmd.SetArgs([]string{"request", "GET", "/", "--debug-port", "22"})
	if err := cmd.Execute(); err == nil || !strings.Contains(err.Error(), "invalid --debug-port 22") {
		t.Errorf(`Execute() = %v, want "invalid --debug-port 22"`, err)
	}
}

func TestWaitUntilReady(t *testing.T) {
	var requests atomic.Int64
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) < 3 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer s.Close()
	ctx, cancel := context.WithTimeout(context.Background(), testutil.WaitLimit)
	defer cancel()
	if err := waitUntilReady(ctx, s.Client(), s.URL, time.Millisecond); err != nil {
		t.Error(err)
	}
	short, expire := context.WithCancel(t.Context())
	defer expire()
	requests.Store(0)
	never := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1) == 3 { // the deadline expires during a request
			expire()
			<-r.Context().Done()
		}
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer never.Close()
	err := waitUntilReady(short, never.Client(), never.URL, time.Millisecond)
	if err == nil || !strings.Contains(err.Error(), "503") {
		t.Errorf("waitUntilReady() = %v, want an error with status 503", err)
	}
}

func TestVersionCommand(t *testing.T) {
	for args, want := range map[string]string{
		"version": "compatible with Istio ", "version -s": version, "version -o json": `"version":"` + version,
	} {
		var out bytes.Buffer
		cmd := newRootCommand()
		cmd.SetOut(&out)
		cmd.SetArgs(strings.Fields(args))
		if err := cmd.Execute(); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("output of %s = %q, %v, want it to contain %q", args, out.String(), err, want)
		}
	}
}

func TestParseLogLevel(t *testing.T) {
	for in, want := range map[string]slog.Level{
		"": slog.LevelInfo, "default:info": slog.LevelInfo, "all:debug": slog.LevelDebug,
		"ads:debug,default:warn": slog.LevelWarn,
		"error":                  slog.LevelError, "ads:debug": slog.LevelInfo, "default:none": slog.LevelError + 100,
	} {
		if got, invalid := parseLogLevel(in); got != want || invalid != nil {
			t.Errorf("%q: %v, want %v; wrong: %q", in, got, want, invalid)
		}
	}
	got, invalid := parseLogLevel("default:verbose, ads:trace,WARN")
	if got != slog.LevelWarn || !slices.Equal(invalid, []string{"default:verbose", "ads:trace"}) {
		t.Errorf("parseLogLevel() = %v, %q, want WARN and the two invalid levels", got, invalid)
	}
}

func TestModuleRevision(t *testing.T) {
	for version, want := range map[string]string{
		"v0.0.0-20261221184826-4771802abcde": "4771802abcde", "v0.2.1-0.20261221184826-4771802abcde": "4771802abcde",
		"v0.2.0": "v0.2.0", "v0.3.0-rc.1": "v0.3.0-rc.1", "(devel)": unknownRevision, "": unknownRevision,
	} {
		if got := moduleRevision(version); got != want {
			t.Errorf("moduleRevision(%q) = %s, want %s", version, got, want)
		}
	}
}

func TestProxyCommandPrintsHelp(t *testing.T) {
	var out bytes.Buffer
	cmd := newRootCommand()
	cmd.SetOut(&out)
	cmd.SetArgs([]string{"proxy", "waypoint", "--help"})
	if err := cmd.Execute(); err != nil || !strings.Contains(out.String(), "--log_output_level") {
		t.Errorf("help = %q, %v, want it to list --log_output_level", out.String(), err)
	}
}

// TestProxyRejectsInvalidBootstrap verifies that the proxy exits before serving
// traffic if its role is not "waypoint" or if the pod's labels do not name a
// Gateway.
func TestProxyRejectsInvalidBootstrap(t *testing.T) {
	for wantErr, args := range map[string][]string{
		`role "sidecar"`: {"sidecar", "--domain", "default.svc.cluster.local"},
		"gateway":        {"waypoint", "--domain", "default.svc.cluster.local"},
	} {
		if err := runProxy(context.Background(), args, nil); err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("runProxy(%v) = %v, want an error that contains %q", args, err, wantErr)
		}
	}
}

// TestIgnoredSettingsAreReported verifies that bootstrap settings that the
// proxy does not implement are reported only when they differ from their
// defaults.
func TestIgnoredSettingsAreReported(t *testing.T) {
	b := &bootstrap.Bootstrap{}
	if got := ignoredSettings(b); len(got) != 0 {
		t.Errorf("ignoredSettings() without settings = %v, want none", got)
	}
	b.CompliancePolicy = "pqc"
	b.Discovery.SendTokenInPlaintext = true
	if got := ignoredSettings(b); len(got) != 2 {
		t.Errorf("ignoredSettings() = %v, want two", got)
	}
}

// TestXDSKeepaliveFromBootstrap verifies that the xDS client uses the keepalive
// settings from the pod's environment. This matters for an istiod that permits
// fewer pings than Istio's default.
func TestXDSKeepaliveFromBootstrap(t *testing.T) {
	b := &bootstrap.Bootstrap{}
	b.Discovery.KeepaliveInterval = 5 * time.Minute
	b.Discovery.KeepaliveTimeout = 20 * time.Second
	if c := xdsConfig(b); c.Keepalive != 5*time.Minute || c.KeepaliveTimeout != 20*time.Second {
		t.Errorf("keepalive interval and timeout = %v, %v, want 5m0s, 20s", c.Keepalive, c.KeepaliveTimeout)
	}
}
