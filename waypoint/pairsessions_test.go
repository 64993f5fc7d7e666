package waypoint_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A session is a TCP session or an in-flight request that echoes lines.
type session struct {
	w     io.Writer
	r     *bufio.Reader
	close func()

	id         string // the X-Id header; empty for TCP
	awaiting   bool   // the response headers have not arrived yet
	admittedBy setup
}

// An admission is a waypoint's reaction to a new session.
type admission string

const (
	admitted admission = "admitted"
	denied   admission = "denied"   // by RBAC, or reset without a response
	rejected admission = "rejected" // with a response from a route or a filter
)

const awaitingResponse = "POST awaiting its response"

// sessions holds the functions that open each kind of session to a Service. The
// session is nil unless it is admitted.
var sessions = map[string]func(c *client, service int) (*session, admission){
	"TCP": func(c *client, service int) (*session, admission) {
		conn, err := c.tunnel(pairVIP(service) + ":9000")
		if err != nil {
			return nil, denied
		}
		return (&session{w: conn, r: bufio.NewReader(conn), close: func() { _ = conn.Close() }}).checked()
	},
	"WebSocket to /":  openHTTP1("GET /", webSocketHeaders, http.StatusSwitchingProtocols),
	"WebSocket to /a": openHTTP1("GET /a", webSocketHeaders, http.StatusSwitchingProtocols),
	// The upstream's "100 Continue" shows that it has the request.
	awaitingResponse: openHTTP1("POST /b/x", "X-Await: yes\r\nExpect: 100-continue\r\nContent-Length: 5\r\n", http.StatusContinue),
	"stream to /":    openStream("/"),
	"stream to /odd": openStream("/odd"),
}

const webSocketHeaders = "Connection: Upgrade\r\nUpgrade: websocket\r\n"

func openHTTP1(request, headers string, want int) func(*client, int) (*session, admission) {
	return func(c *client, service int) (*session, admission) {
		conn, err := c.tunnel(pairVIP(service) + ":5000")
		if err != nil {
			return nil, denied
		}
		s := &session{w: conn, r: bufio.NewReader(conn), close: func() { _ = conn.Close() }, id: rand.Text()}
		_, _ = fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: service\r\nX-Id: %s\r\n%s\r\n", request, s.id, headers)
		resp, err := http.ReadResponse(s.r, nil)
		if err != nil {
			s.end()
			return nil, denied
		}
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode != want {
			defer s.end()
			return nil, admissionOf(resp)
		}
		if s.awaiting = want == http.StatusContinue; s.awaiting {
			return s, admitted
		}
		return s.checked()
	}
}

// openStream opens a bidirectional HTTP/2 stream, as a gRPC client does.
func openStream(path string) func(*client, int) (*session, admission) {
	return func(c *client, service int) (*session, admission) {
		body, w := io.Pipe()
		ctx, cancel := context.WithCancel(context.Background())
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://service:5000"+path, body)
		testutil.NoError(c.m.t, err)
		req.Header = http.Header{"X-Echo": {"yes"}, "X-Id": {rand.Text()}}
		h := c.http2(pairVIP(service) + ":5000")
		h.Timeout = 0
		resp, err := h.Do(req) //nolint:bodyclose // Ending the session closes it.
		if err != nil {
			cancel()
			h.CloseIdleConnections()
			return nil, denied
		}
		s := &session{w: w, r: bufio.NewReader(resp.Body), id: req.Header.Get("X-Id")}
		s.close = func() { cancel(); _ = resp.Body.Close(); h.CloseIdleConnections() }
		if resp.StatusCode != http.StatusOK {
			defer s.end()
			return nil, admissionOf(resp)
		}
		return s.checked()
	}
}

// admissionOf classifies a response that did not come from the upstream.
func admissionOf(resp *http.Response) admission {
	if body, _ := io.ReadAll(resp.Body); string(body) == "RBAC: access denied" {
		return denied
	}
	return rejected
}

// checked returns s if it works.
func (s *session) checked() (*session, admission) {
	if s.echo() != nil {
		s.end()
		return nil, denied
	}
	return s, admitted
}

// end closes s, which may be nil.
func (s *session) end() {
	if s != nil {
		s.close()
	}
}

// echo sends a line and reads it back. It completes a request that is awaiting
// its response.
func (s *session) echo() error {
	defer time.AfterFunc(10*time.Second, s.close).Stop()
	if _, err := io.WriteString(s.w, "ping\n"); err != nil {
		return err
	}
	r := s.r
	if s.awaiting {
		resp, err := http.ReadResponse(s.r, nil)
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }()
		r = bufio.NewReader(resp.Body)
	}
	line, err := r.ReadString('\n')
	if err == nil && line != "ping\n" {
		err = fmt.Errorf("got %q back", line)
	}
	return err
}

// wantReset waits until the waypoint resets s without sending another byte.
func (s *session) wantReset() error {
	late := time.AfterFunc(10*time.Second, s.close)
	_, err := s.r.ReadByte()
	switch {
	case !late.Stop():
		return errors.New("it is still open")
	case err == nil:
		return errors.New("it received a different response")
	}
	return nil
}
