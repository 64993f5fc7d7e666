package httpauthz_test

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func statusOfGet(h http.Handler, path string) int {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w.Code
}

func TestFirstClientWithoutIdentityIsReported(t *testing.T) {
	chain := testutil.Must(quietLoader.Parse(
		cartPolicy("closed", "action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]") +
			cartPolicy("open", "rules: [{to: [{operation: {paths: [/health]}}]}, {from: [{source: {namespaces: [web]}}]}]")))
	var log testutil.Buffer
	o := httpauthz.Options{Log: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	for _, c := range []struct {
		path             string
		status, warnings int
	}{{"/health", 404, 0}, {"/admin", 403, 0}, {"/cart", 403, 1}, {"/cart", 403, 1}} {
		// Some routers create their middleware for each request.
		status := statusOfGet(o.Middleware(http.NotFoundHandler(), chain), c.path)
		if warnings := strings.Count(log.String(), "need mutual TLS"); status != c.status || warnings != c.warnings {
			t.Errorf("%s: status %d and %d warnings, want %d and %d", c.path, status, warnings, c.status, c.warnings)
		}
	}
}

func TestReloadReportsMissingOption(t *testing.T) {
	dir := t.TempDir()
	save := func(rule string) {
		testutil.WriteFile(t, filepath.Join(dir, ".draft"), cartPolicy("p", "action: DENY, rules: [{to: [{operation: {"+rule+"}}]}]"))
		testutil.NoError(t, os.Rename(filepath.Join(dir, ".draft"), filepath.Join(dir, "p.yaml")))
	}
	save("paths: [/admin]")
	changed := make(chan error, 1)
	watcher := testutil.Must(policyfile.Options{
		Log:     quietLoader.Log,
		Every:   time.Millisecond,
		Changed: func(err error) { changed <- err },
	}.Watch(dir))
	defer watcher.Close()
	handler := httpauthz.Options{Log: quietLoader.Log}.Middleware(http.NotFoundHandler(), watcher)

	save(`ports: ["81"]`)
	if err := <-changed; !errors.Is(err, policyfile.ErrMissingOption) || !strings.Contains(err.Error(), "Options.Port") {
		t.Errorf("Changed received %v, want ErrMissingOption for Options.Port", err)
	}
	if err := watcher.Err(); !errors.Is(err, policyfile.ErrMissingOption) {
		t.Errorf("Err() = %v, want ErrMissingOption", err)
	}
	if got := statusOfGet(handler, "/cart"); got != http.StatusForbidden {
		t.Errorf("status = %d, want 403 from the new policy", got)
	}
	save("paths: [/private]")
	if err := errors.Join(<-changed, watcher.Err()); err != nil {
		t.Errorf("a reload that needs no option reports %v", err)
	}
}

func TestReloadReportsRulesThatClaimsCannotDecide(t *testing.T) {
	noToken := func(*http.Request) (map[string]any, error) { return nil, nil }
	for _, o := range []httpauthz.Options{{Log: quietLoader.Log}, {Log: quietLoader.Log, Claims: noToken}} {
		dir := t.TempDir()
		testutil.WriteFile(t, filepath.Join(dir, "p.yaml"), cartPolicy("all", "rules: [{}]"))
		changed := make(chan error, 1)
		loader := quietLoader
		loader.Every = time.Millisecond
		loader.Changed = func(err error) { changed <- err }
		watcher := testutil.Must(loader.Watch(dir))
		t.Cleanup(watcher.Close)
		o.Middleware(http.NotFoundHandler(), watcher)

		testutil.WriteFile(t, filepath.Join(dir, ".draft"), cartLogin("{issuer: a, presence: REQUIRED}, {issuer: b}"))
		testutil.NoError(t, os.Rename(filepath.Join(dir, ".draft"), filepath.Join(dir, "login.yaml")))
		var want error
		if o.Claims != nil {
			want = policyfile.ErrMissingOption
		}
		if err := <-changed; !errors.Is(err, want) {
			t.Errorf("Changed received %v, want %v", err, want)
		}
	}
}

func TestInvalidTokenGetsChallenge(t *testing.T) {
	o := httpauthz.Options{
		Log:    quietLoader.Log,
		Claims: func(*http.Request) (map[string]any, error) { return nil, errors.New("expired") },
	}
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.Header.Set("Authorization", "Bearer old")
	w := httptest.NewRecorder()
	o.Middleware(http.NotFoundHandler(), testutil.Must(quietLoader.Parse(cartPolicy("p", "rules: [{}]")))).ServeHTTP(w, r)
	const want = `Bearer error="invalid_token"`
	if got := w.Header().Get("WWW-Authenticate"); w.Code != http.StatusUnauthorized || got != want {
		t.Errorf("status %d with the challenge %q, want 401 with %q", w.Code, got, want)
	}
}
