package fake

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/websocket"
	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// httpClients caches HTTP clients, and thus their connections, by source pod,
// address and protocol.
type httpClients map[string]*http.Client

// sendRequest sends r once and returns its outcome.
func (fr *fixtureRunner) sendRequest(r *fixtureRequest) (*requestOutcome, error) {
	name := r.options["from"]
	if name == "" {
		name = "sleep"
	}
	from := fr.mesh.ClientPod(name)
	if r.method == "TCP" {
		return fr.doTCP(r, from)
	}
	if c := fr.webSockets[r.target]; c != nil {
		return exchangeWebSocketMessage(c, r, &requestOutcome{values: map[string]string{}})
	}
	fr.mesh.Istiod.mu.Lock()
	addr, err := fr.mesh.Istiod.clusterObjects.resolveTarget(r.target)
	fr.mesh.Istiod.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if r.method == "WS" {
		return fr.doWebSocket(r, from, addr)
	}
	return fr.doHTTP(r, from, addr)
}

func hasKey(m map[string]string, k string) bool {
	_, ok := m[k]
	return ok
}

func (fr *fixtureRunner) doHTTP(r *fixtureRequest, from *Pod, addr string) (*requestOutcome, error) {
	grpc := hasKey(r.options, "grpc")
	h2, tlsInside := hasKey(r.options, "h2") || grpc, hasKey(r.options, "tls")
	sni := cmp.Or(r.options["sni"], "app.example")
	key := fmt.Sprint(from.Name, from.Namespace, addr, h2, tlsInside, sni)
	c := fr.httpClients[key]
	if c == nil || hasKey(r.options, "new") || hasKey(r.options, "eager") {
		c = from.HTTPClient(addr, h2)
		c.Transport.(*http.Transport).TLSClientConfig = &tls.Config{
			InsecureSkipVerify: true, // the application's test certificate
			ServerName:         sni,
		}
		fr.httpClients[key] = c
	}
	host := r.options["host"]
	if host == "" {
		host, _, _ = strings.Cut(r.target, ":")
		host = strings.ReplaceAll(host, "/", "-")
	}
	scheme := "http://"
	if tlsInside {
		scheme = "https://"
	}
	path := r.path
	if path == "" {
		path = "/"
	}
	var body io.Reader
	if hasKey(r.options, "body") {
		n, _ := strconv.Atoi(r.options["repeat"])
		body = strings.NewReader(strings.Repeat(r.options["body"], max(n, 1)))
		if hasKey(r.options, "unsized") {
			body = io.MultiReader(body)
		}
		if hasKey(r.options, "unfinished") {
			rest, _ := io.Pipe() // blocks until the client gives up
			patience, _ := time.ParseDuration(r.options["patience"])
			time.AfterFunc(patience+time.Second, func() { _ = rest.Close() })
			body = io.MultiReader(body, rest)
		}
	}
	req, err := http.NewRequest(r.method, scheme+host+path, body)
	if err != nil {
		return nil, err
	}
	// Send the path verbatim, without net/url's escaping.
	if p, _, _ := strings.Cut(path, "?"); !grpc && req.URL.EscapedPath() != p {
		req.URL.Opaque = "//" + host + p
	}
	id := fmt.Sprintf("request-%d", requestIDCounter.Add(1))
	// An empty x-request-id in the fixture lets the proxy generate the ID.
	if !slices.Contains(r.headers, [2]string{"x-request-id", ""}) {
		req.Header.Set("X-Request-Id", id)
	}
	if grpc {
		req.Header.Set("Content-Type", "application/grpc")
		req.Header.Set("Te", "trailers")
	}
	for _, h := range r.headers {
		req.Header.Add(h[0], h[1])
	}
	o := &requestOutcome{requestID: id, values: map[string]string{}}
	if hasKey(r.options, "patience") {
		d, err := time.ParseDuration(r.options["patience"])
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(context.Background(), d)
		defer cancel()
		req = req.WithContext(ctx)
	}
	if hasKey(r.options, "eager") {
		req = sendBeforeSettings(c, req)
	}
	resp, err := c.Do(req)
	if errors.Is(err, context.DeadlineExceeded) && hasKey(r.options, "patience") {
		o.values["gave-up"] = "yes"
		return o, nil
	}
	var connect hbonepeer.StatusError
	if errors.As(err, &connect) {
		o.values["no-tunnel"] = fmt.Sprint(int(connect))
		return o, nil
	}
	var reset http2.StreamError
	if errors.As(err, &reset) {
		o.values["reset"] = reset.Code.String()
		return o, nil
	}
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	if err != nil &&
		slices.ContainsFunc(r.expectedOutcomes, func(e expectation) bool { return e.propertyToCheck == "cut" }) {
		o.values["cut"] = "yes"
		err = nil
	}
	if err != nil {
		return nil, err
	}
	o.values["status"] = fmt.Sprint(resp.StatusCode)
	o.values["body"] = string(b)
	o.values["length"] = strconv.Itoa(len(b))
	o.values["pod"] = resp.Header.Get("X-Pod")
	for k := range resp.Header {
		o.values["header "+strings.ToLower(k)] = strings.Join(resp.Header.Values(k), "\n")
	}
	o.values["grpc"] = resp.Header.Get("Grpc-Status") + resp.Trailer.Get("Grpc-Status")
	return o, nil
}

func (fr *fixtureRunner) doWebSocket(r *fixtureRequest, from *Pod, addr string) (*requestOutcome, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	host, _, _ := strings.Cut(r.target, ":")
	header := http.Header{}
	for _, h := range r.headers {
		header.Add(h[0], h[1])
	}
	c, resp, err := from.dialWebSocket(ctx, addr, "ws://"+cmp.Or(r.options["host"], host)+r.path, header)
	o := &requestOutcome{values: map[string]string{}}
	if resp != nil {
		o.values["status"] = fmt.Sprint(resp.StatusCode)
		o.values["pod"] = resp.Header.Get("X-Pod")
		_ = resp.Body.Close()
	}
	if err != nil {
		if errors.Is(err, websocket.ErrBadHandshake) {
			return o, nil
		}
		return nil, err
	}
	if name, stays := r.options["as"]; stays {
		fr.webSockets[name] = c
	} else {
		defer func() { _ = c.Close() }()
	}
	return exchangeWebSocketMessage(c, r, o)
}

// exchangeWebSocketMessage writes the "send" option of r to c, reads one
// message, and records the result in o.
func exchangeWebSocketMessage(c *websocket.Conn, r *fixtureRequest, o *requestOutcome) (*requestOutcome, error) {
	if err := c.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return nil, err
	}
	err := c.WriteMessage(websocket.TextMessage, []byte(r.options["send"]))
	if err == nil {
		var b []byte
		_, b, err = c.ReadMessage()
		o.values["recv"] = string(b)
	}
	// The WebSocket library replaces os.ErrDeadlineExceeded with its own error.
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return nil, err
	}
	if err != nil {
		o.values["closed"] = "yes"
	}
	return o, nil
}

// clientHello returns the ClientHello that Go's TLS client sends for the server
// name name. It returns "" if name is empty.
func clientHello(name string) string {
	if name == "" {
		return ""
	}
	c := &recordingConn{}
	// Fails after writing the ClientHello.
	_ = tls.Client(c, &tls.Config{ServerName: name, MinVersion: tls.VersionTLS12}).Handshake()
	return c.written.String()
}

// A recordingConn records everything written to it and returns io.EOF from
// Read.
type recordingConn struct {
	net.Conn
	written strings.Builder
}

func (c *recordingConn) Write(p []byte) (int, error)      { return c.written.Write(p) }
func (c *recordingConn) Read([]byte) (int, error)         { return 0, io.EOF }
func (c *recordingConn) SetWriteDeadline(time.Time) error { return nil }
func (c *recordingConn) Close() error                     { return nil }

// A tcpSession is a TCP connection that can stay open across the lines of a
// fixture.
type tcpSession struct {
	net.Conn
	unreadBytes []byte
	readErr     error
	pendingRead chan readResult // nil if no read is in flight
}

// A readResult is the result of one call to Read.
type readResult struct {
	bytes []byte
	err   error
}

// readN reads the next n bytes from the TCP connection, waiting at most for the
// duration limit. On a timeout, it returns "" and a nil error. On a read error,
// it returns the bytes received so far and the error.
//
// After a timeout, the underlying Read keeps running, and the next call uses
// its result. There is therefore never more than one Read in progress.
func (s *tcpSession) readN(n int, limit time.Duration) (string, error) {
	late := time.After(limit)
	for len(s.unreadBytes) < n && s.readErr == nil {
		if s.pendingRead == nil {
			s.pendingRead = make(chan readResult, 1)
			go func(to chan<- readResult) {
				b := make([]byte, 4096)
				got, err := s.Read(b)
				to <- readResult{b[:got], err}
			}(s.pendingRead)
		}
		select {
		case p := <-s.pendingRead:
			s.unreadBytes = append(s.unreadBytes, p.bytes...)
			s.readErr = p.err
			s.pendingRead = nil
		case <-late:
			return "", nil
		}
	}
	text := string(s.unreadBytes[:min(n, len(s.unreadBytes))])
	s.unreadBytes = s.unreadBytes[len(text):]
	if len(text) < n {
		return text, s.readErr
	}
	return text, nil
}

func (fr *fixtureRunner) doTCP(r *fixtureRequest, from *Pod) (*requestOutcome, error) {
	o := &requestOutcome{values: map[string]string{}}
	s := fr.tcpSessions[r.target]
	if s == nil {
		addr, err := fr.mesh.Istiod.clusterObjects.resolveTarget(r.target)
		if err != nil {
			return nil, err
		}
		c, err := from.OpenTunnel(context.Background(), addr)
		var connect hbonepeer.StatusError
		if errors.As(err, &connect) {
			o.values["no-tunnel"] = fmt.Sprint(int(connect))
			return o, nil
		}
		if err != nil { // reset before the 200 was seen
			o.values["closed"] = "yes"
			return o, nil
		}
		s = &tcpSession{Conn: c}
		if hasKey(r.options, "as") {
			fr.tcpSessions[r.options["as"]] = s
		} else {
			defer func() { _ = c.Close() }()
		}
	}
	if first := clientHello(r.options["hello"]) + r.options["send"]; first != "" {
		if _, err := io.WriteString(s, first); err != nil {
			o.values["recv"] = "write: " + err.Error()
		}
	}
	if hasKey(r.options, "end") {
		_ = s.Conn.(hbonepeer.Tunnel).CloseWrite() // an error shows up in the next read
	}
	want := 1
	for _, e := range r.expectationsForProxyUnderTest() {
		if e.propertyToCheck == "recv" {
			want = max(1, len(strings.Split(e.wantValue, "|")[0]))
		}
	}
	limit := 30 * time.Second
	for _, e := range r.expectationsForProxyUnderTest() {
		switch {
		case e.propertyToCheck == "recv" && e.wantValue == "":
			limit = 300 * time.Millisecond
		case e.propertyToCheck == "recv" && strings.HasPrefix(e.wantValue, "|"):
			// Receiving nothing is acceptable, so stop waiting before the
			// waypoint's 15 s timeout for the first byte.
			limit = 5 * time.Second
		}
	}
	text, err := s.readN(want, limit)
	o.values["recv"] = text
	if err != nil && text == "" {
		o.values["recv"] = "closed: " + err.Error()
		o.values["closed"] = "yes"
	}
	return o, nil
}
