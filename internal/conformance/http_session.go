package conformance

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// A session sends one Service's requests in turn, and holds their reused
// connections.
type session struct {
	client *Client
	conns  map[string]*http.ClientConn // by client, address and transport
}

func (s *session) close() {
	for _, c := range s.conns {
		_ = c.Close() // all responses were read
	}
}

// connect opens a tunnel for r and starts its version of HTTP.
func (s *session) connect(ctx context.Context, r *Request) (*http.ClientConn, error) {
	tunnel, err := s.client.openTunnel(ctx, r)
	if err != nil {
		return nil, err
	}
	conn := hbone.ToNetConn(tunnel)
	if r.Feature != "" && !r.usesHTTP2() {
		conn = whitespaceConn{conn}
	}
	t := &http.Transport{
		DialContext:        func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		DisableCompression: true,
		Protocols:          new(http.Protocols),
	}
	t.Protocols.SetHTTP1(!r.usesHTTP2())
	t.Protocols.SetUnencryptedHTTP2(r.usesHTTP2())
	return t.NewClientConn(ctx, "http", r.ServiceAddr.String())
}

// whitespace stands for white space around a header value, which net/http would
// trim. A whitespaceConn replaces it on the wire.
const whitespace = "$WS"

type whitespaceConn struct{ net.Conn }

func (c whitespaceConn) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(p, []byte(whitespace), []byte(" \t ")))
}

// maxBodyBytes is how much of a response is read. A proxy's own are shorter.
const maxBodyBytes = 16 << 10

// send sends the request of r and records the response.
func (s *session) send(ctx context.Context, r *Result) (err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	key := fmt.Sprint(r.Query.ClientIdentity, r.ServiceAddr, r.transport)
	conn, wasOpen := s.conns[key]
	delete(s.conns, key)
	if !wasOpen {
		if conn, err = s.connect(ctx, &r.Request); err != nil {
			return err
		}
	}
	defer func() {
		if s.conns[key] != conn {
			_ = conn.Close() // the outcome is already known
		}
	}()
	resp, err := conn.RoundTrip(r.httpRequest().WithContext(ctx))
	closed := err != nil && ctx.Err() == nil
	switch {
	case closed && wasOpen: // a proxy may close a connection between requests
		return s.send(ctx, r)
	case closed && r.mayReject: // HTTP/2 rejects a request with a reset
		r.recordDecision(false, "the request was rejected")
		return nil
	case err != nil:
		return fmt.Errorf("no response: %w", err)
	}
	defer func() { _ = resp.Body.Close() }()
	var body []byte
	// An application's stream may never end.
	isStream := resp.ContentLength < 0 && resp.StatusCode < http.StatusMultipleChoices
	if resp.StatusCode != http.StatusSwitchingProtocols && !isStream {
		body, _ = io.ReadAll(io.LimitReader(resp.Body, maxBodyBytes)) // a part is enough
	}
	if r.Reused && !resp.Close {
		s.conns[key] = conn
	}
	r.recordResponse(resp, string(body))
	return nil
}

const (
	longValueBytes = 9000 // the length of $LONG in matrix.yaml
	paddingHeaders = 80   // Envoy accepts 100 headers
)

// httpRequest returns r in a form that net/http sends without normalizing it.
func (r *Request) httpRequest() *http.Request {
	q := &r.Query
	expand := func(s string) string { return s }
	if r.Feature != "" {
		expand = strings.NewReplacer("$TOKEN", r.token, "$LONG", strings.Repeat("x", longValueBytes)).Replace
	}
	u := &url.URL{Scheme: "http", Host: q.Host, Opaque: expand(q.Path)}
	if r.Absolute {
		u.Opaque = "//" + q.Host + u.Opaque
	} else if strings.HasPrefix(u.Opaque, "//") { // as Opaque, it would name a host
		u.RawPath, u.RawQuery, _ = strings.Cut(u.Opaque, "?")
		u.Path, _ = url.PathUnescape(u.RawPath)
		u.Opaque = ""
	}
	req := &http.Request{Method: q.Method, URL: u, Host: q.Host, Header: http.Header{"User-Agent": nil}}
	for _, h := range q.Headers {
		req.Header.Add(h.Name, expand(h.Value))
	}
	req.Header.Set(TestRequestMarkerHeader, r.ID)
	req.Header.Set("X-Request-Id", requestIDPrefix+r.ID)
	if r.Padded {
		for i := range paddingHeaders {
			req.Header.Set(fmt.Sprint("Padding-", i), "x")
		}
	}
	if r.Body != "" {
		req.Body = io.NopCloser(strings.NewReader("x"))
	}
	if r.Body == "sized" {
		req.ContentLength = 1
	}
	return req
}

// contentLength returns the header that net/http adds to r, or "" if it adds none.
func (r *Request) contentLength() string {
	expectsBody := slices.Contains([]string{http.MethodPost, http.MethodPut, http.MethodPatch}, r.Query.Method)
	switch {
	case r.Body == "sized":
		return "1"
	case r.Body == "" && expectsBody:
		return "0"
	}
	return ""
}

// deniedBody is what Envoy and compatible proxies respond when a policy denies a
// request.
const deniedBody = "RBAC: access denied"

// statusByGRPCCode undoes the proxy's translation of its own responses to gRPC.
var statusByGRPCCode = map[string]int{
	"0":  http.StatusOK,                 // OK
	"7":  http.StatusForbidden,          // PERMISSION_DENIED
	"14": http.StatusServiceUnavailable, // UNAVAILABLE
	"16": http.StatusUnauthorized,       // UNAUTHENTICATED
}

// recordResponse records the decision that resp shows, if it shows one.
func (r *Result) recordResponse(resp *http.Response, body string) {
	r.HTTPStatus = resp.StatusCode
	r.isFromUpstream = resp.Header.Get("X-Envoy-Upstream-Service-Time") != ""
	status := resp.StatusCode
	if code := resp.Header.Get("Grpc-Status"); code != "" {
		status = statusByGRPCCode[code]
		body, _ = url.PathUnescape(resp.Header.Get("Grpc-Message"))
	}
	// The matrix's Services have neither routes nor applications that could
	// respond with 403 or 503. Upgrades that are disabled get an empty 403.
	isMatrix := r.Feature != "" && (body != "" || r.Protocol != protocolUpgrade)
	isDeniedHEAD := r.Query.Method == http.MethodHead && resp.ContentLength == int64(len(deniedBody))
	isRejected := status == http.StatusBadRequest || status == http.StatusUnauthorized
	isDenied := strings.Contains(body, deniedBody) || (status == http.StatusForbidden && (isMatrix || isDeniedHEAD))
	isSuccess := status/100 == 2 || status == http.StatusSwitchingProtocols
	lacksUpstream := (status == http.StatusServiceUnavailable && isMatrix) ||
		strings.Contains(body, "no healthy upstream") || strings.Contains(body, "upstream connect error")
	isRightlyRejected := isRejected && r.mayReject && !r.ExpectAllowed
	isWronglyRejected := status == http.StatusUnauthorized && r.mustAuthenticate && r.ExpectAllowed
	allowed := fmt.Sprintf("the request was allowed (status %d)", resp.StatusCode)
	switch {
	case r.isFromUpstream:
		r.recordDecision(true, allowed)
	case isDenied:
		r.recordDecision(false, "the request was denied by a policy")
	case isSuccess, lacksUpstream:
		r.recordDecision(true, allowed)
	case isRightlyRejected, isWronglyRejected:
		r.recordDecision(false, fmt.Sprintf("the request was rejected (status %d)", status))
	default:
		r.Outcome = OutcomeUnknown
		r.Explanation = fmt.Sprintf("the response (status %d) shows neither decision", resp.StatusCode)
		// A gRPC call gets no 429.
		r.isRateLimited = resp.StatusCode == http.StatusTooManyRequests || body == "local_rate_limited" ||
			resp.Header.Get("X-Envoy-Ratelimited") != ""
	}
}
