//go:build envoy

package envoy_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const helloBootstrap = `{"static_resources": {"listeners": [{
	"name": "hello",
	"address": {"socket_address": {"address": "127.0.0.1", "port_value": 0}},
	"filter_chains": [{"filters": [{
		"name": "envoy.filters.network.http_connection_manager",
		"typed_config": {
			"@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
			"stat_prefix": "hello",
			"http_filters": [{"name": "envoy.filters.http.router", "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"}}],
			"route_config": {"virtual_hosts": [{"name": "all", "domains": ["*"],
				"routes": [{"match": {"prefix": "/"}, "direct_response": {"status": 200, "body": {"inline_string": "hello"}}}]}]}
		}
	}]}]
}]}}`

func TestEnvoyStartsServesAndStops(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	p, err := envoy.Start(ctx, envoy.Config{Bootstrap: []byte(helloBootstrap)})
	testutil.NoError(t, err)
	addr, err := p.ListenerAddress(ctx, "hello")
	testutil.NoError(t, err)
	resp, err := http.Get("http://" + addr + "/")
	testutil.NoError(t, err)
	body, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	if err != nil || string(body) != "hello" {
		t.Errorf(`response body = %q, %v, want "hello"`, body, err)
	}
	info, err := p.AdminRequest(ctx, "GET", "/server_info")
	if err != nil || !strings.Contains(string(info), "/"+envoy.Version+"/") {
		t.Errorf("server_info does not name version %s: %s, error %v", envoy.Version, info, err)
	}
	if err := p.Stop(); err != nil {
		t.Error(err)
	}
	if resp, err := http.Get("http://" + addr + "/"); err == nil {
		_ = resp.Body.Close()
		t.Error("GET after Stop succeeded, want an error")
	}
}

func TestStartReportsInvalidBootstrap(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	_, err := envoy.Start(ctx, envoy.Config{
		Bootstrap: []byte(strings.Replace(helloBootstrap, `"status": 200`, `"no_such_field": 200`, 1)),
	})
	if err == nil || !strings.Contains(err.Error(), "no_such_field") {
		t.Errorf("error %v; want one that names no_such_field", err)
	}
}
