// Package httpservice is the way to a collector for exporters of spans and logs. The configuration names it by an HttpService
// (envoy.config.core.v3.HttpService), or it speaks gRPC ([GRPC]); it is reached through the proxy's own clusters.
//
// A batch that the collector cannot take now, because it is not there or answers 429, 502, 503 or 504, fails with a [delivery.Later]: whoever
// has the queue sends it again. Envoy gives it up.
package httpservice

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// DefaultTimeout is how long a collector may take for a batch when the configuration does not say: Envoy's 5 s.
const DefaultTimeout = 5 * time.Second

// How often a collector is looked for, and a batch sent again.
const (
	FirstRetry   = delivery.FirstPause
	LongestRetry = delivery.LongestPause

	// Patience is how long [Client.Post] goes on.
	Patience = 4 * time.Second
)

// Dialer opens a connection to a collector. The bytes on it are plain: what the cluster wants (TLS, HBONE) is the dialer's.
type Dialer func(ctx context.Context) (net.Conn, error)

// Options are what the process gives.
type Options struct {
	// Dial finds the way to a cluster by its name. nil: every service is an error.
	Dial func(cluster string) (Dialer, error)
	// Format is for the values of headers.
	Format format.Options
	// Timeout is that of one request when the configuration does not say. 0: [DefaultTimeout].
	Timeout time.Duration
}

// Client posts to one collector. Its methods may be called from any goroutine.
type Client struct {
	URL     string // for other exporters: http://host/path; the dialer does TLS
	Headers http.Header
	Timeout time.Duration // of one request

	host       string // the Host header
	httpClient http.Client
}

// New finds its way from an HttpService. The error names the field.
func New(s *corev3.HttpService, o Options) (*Client, error) {
	u := s.GetHttpUri()
	if u.GetCluster() == "" {
		return nil, errors.New("http_uri.cluster is empty; set it to the collector's cluster")
	}
	c, err := NewFor(u.GetCluster(), u.GetUri(), "", o)
	if err != nil {
		return nil, fmt.Errorf("http_uri: %w", err)
	}
	if d := u.GetTimeout().AsDuration(); d > 0 {
		c.Timeout = d
	}
	for _, h := range s.GetRequestHeadersToAdd() {
		if err := addHeader(h.GetHeader(), o, c.Headers.Add); err != nil {
			return nil, fmt.Errorf("request_headers_to_add%w", err)
		}
	}
	return c, nil
}

// addHeader adds a header that the configuration has for each request to a collector.
func addHeader(h *corev3.HeaderValue, o Options, add func(name, value string)) error {
	f, err := format.Compile(h.GetValue(), o.Format)
	if err != nil {
		return fmt.Errorf("[%s]: %w", h.GetKey(), err)
	}
	if v, ok := f.Value(&telemetry.Record{}); ok { // no request: only environment and constants have a value
		add(h.GetKey(), v)
	}
	return nil
}

var errNoDialer = errors.New("cannot connect to the collector because no dialer is configured")

// NewFor posts to uri, a path or a full URI, of a cluster. host is the Host header; "": the URI's, or else the cluster's ([Host]).
func NewFor(cluster, uri, host string, o Options) (*Client, error) {
	if o.Dial == nil {
		return nil, errNoDialer
	}
	uriHost, path, err := splitURI(uri, cluster)
	if err != nil {
		return nil, fmt.Errorf("uri: %w", err)
	}
	if host == "" {
		host = uriHost
	}
	dial, err := o.Dial(cluster)
	if err != nil {
		return nil, fmt.Errorf("cluster %q: %w", cluster, err)
	}
	c := &Client{
		URL: "http://collector" + path, Headers: http.Header{}, Timeout: cmp.Or(o.Timeout, DefaultTimeout), host: host,
	}
	c.httpClient = http.Client{
		Transport: hostHeaderTransport{&http.Transport{
			DialContext:  func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
			MaxIdleConns: 2, IdleConnTimeout: time.Minute, // one request at a time; do not keep a connection for nothing
		}, host},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return c, nil
}

// splitURI takes host and path from a URI, as Envoy does: the scheme may be missing (istiod's OpenTelemetry provider leaves it out), and
// a path alone has the cluster's name as host.
func splitURI(uri, cluster string) (host, path string, err error) {
	host = cluster
	if uri != "" && !strings.HasPrefix(uri, "/") {
		if !strings.Contains(uri, "://") {
			uri = "http://" + uri
		}
		u, err := url.Parse(uri)
		if err != nil {
			return "", "", err
		}
		host, uri = u.Host, u.RequestURI()
	}
	if uri == "" {
		uri = "/"
	}
	return Host(host), uri, nil
}

// Host is a cluster's name as a host. A name that is no host name (istiod's have "|") is not sent: Go servers answer it with 400.
// "localhost" then is.
func Host(cluster string) string {
	if strings.ContainsAny(cluster, "|;,_ /") || cluster == "" {
		if p := strings.Split(cluster, "|"); len(p) == 4 { // outbound|9411||zipkin.istio-system.svc.cluster.local
			return p[3] + ":" + p[1]
		}
		return "localhost"
	}
	return cluster
}

// hostTransport sets the Host header, which is not that of the URL.
type hostHeaderTransport struct {
	*http.Transport
	host string
}

func (h hostHeaderTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context()) // a RoundTripper must not change its request
	r.Host = h.host
	return h.Transport.RoundTrip(r)
}

// HTTP is the client alone, for exporters that make their own requests to URL.
func (c *Client) HTTP() *http.Client { return &c.httpClient }

// Close gives up idle connections.
func (c *Client) Close() { c.httpClient.CloseIdleConnections() }

// largestAnswer is what is read of an answer: more than any has to say.
const maxResponseBytes = 64 << 10

// Send posts a body once, and returns what the collector answers: its first 64 KiB. ctx bounds it, and not Timeout.
func (c *Client) Send(ctx context.Context, contentType string, body []byte) (response []byte, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.URL, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header = c.Headers.Clone()
	req.Header.Set("Content-Type", contentType)
	resp, err := c.httpClient.Do(req)
	if err != nil {
		return nil, &delivery.Later{Err: err}
	}
	defer func() { _ = resp.Body.Close() }()                                // all that is wanted was read
	response, err = io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes)) // to its end, so that the connection can be used again
	if resp.StatusCode >= 200 && resp.StatusCode <= 299 {
		if err != nil {
			return nil, &delivery.Later{Err: fmt.Errorf("the collector's response is truncated: %w", err)}
		}
		return response, nil
	}
	err = fmt.Errorf("collector responded with %s", resp.Status)
	switch resp.StatusCode {
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return nil, &delivery.Later{Err: err, After: parseRetryAfter(resp.Header.Get("Retry-After"))}
	}
	return nil, err
}

// retryAfter reads either form of the header (RFC 9110, 10.2.3); 0 if it says nothing.
func parseRetryAfter(value string) time.Duration {
	if seconds, err := strconv.ParseUint(value, 10, 31); err == nil {
		return time.Duration(seconds) * time.Second
	}
	at, err := http.ParseTime(value)
	if err != nil {
		return 0
	}
	return max(time.Until(at), 0)
}

// Post sends a body until the collector takes it, [Patience] or ctx ends, or it is refused for good.
//
// Deprecated: use [Client.Send] with a [delivery.Sender], which waits for a collector that restarts.
func (c *Client) Post(ctx context.Context, contentType string, body []byte) error {
	s := delivery.Sender{Timeout: c.Timeout, Keep: Patience}
	return s.Send(ctx, time.Now(), func(ctx context.Context) error {
		_, err := c.Send(ctx, contentType, body)
		return err
	})
}
