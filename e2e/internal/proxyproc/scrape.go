package proxyproc

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
)

// Scrape fetches /stats/prometheus from Envoy or gowaypoint. It returns an
// error if the response lacks the proxy's request metrics.
func Scrape(ctx context.Context, p Proxy) (err error) {
	var text []byte
	var want string
	switch p := p.(type) {
	case *envoy.Process:
		want = "rbac_allowed"
		text, err = p.AdminRequest(ctx, http.MethodGet, "/stats/prometheus")
	case *waypointProcess:
		want = "istio_requests_total"
		text, err = scrapeStart(ctx, fmt.Sprintf("http://127.0.0.1:%d/stats/prometheus", p.statusPort))
	case *envoyPod:
		want = "rbac_allowed"
		text, err = httpGet(ctx, fmt.Sprintf("http://127.0.0.1:%d/stats/prometheus", p.agent.statusPort))
	default:
		return fmt.Errorf("%T has no metrics", p)
	}
	if err == nil && !bytes.Contains(text, []byte(want)) {
		return fmt.Errorf("/stats/prometheus lacks %s", want)
	}
	return err
}

// Probe sends the kubelet's readiness probe to Envoy or gowaypoint.
func Probe(ctx context.Context, p Proxy) error {
	switch p := p.(type) {
	case *envoy.Process:
		_, err := p.AdminRequest(ctx, http.MethodGet, "/ready")
		return err
	case *waypointProcess:
		return p.probeReady(ctx)
	case *envoyPod:
		return p.agent.probeReady(ctx)
	}
	return fmt.Errorf("%T has no readiness probe", p)
}

// scrapeStart downloads a whole compressed scrape, as Prometheus does, and
// returns its first 64 KiB. Decompressing all of it would stall the load
// generator, and that would count as the proxy's latency.
func scrapeStart(ctx context.Context, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept-Encoding", "gzip")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	z, err := gzip.NewReader(resp.Body)
	if err != nil {
		return nil, fmt.Errorf("GET %s: %s: %w", url, resp.Status, err)
	}
	text, err := io.ReadAll(io.LimitReader(z, 64<<10))
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(io.Discard, resp.Body)
	return text, err
}
