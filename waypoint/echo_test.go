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

// An echoSession is a test client's open TCP session or in-flight HTTP request.
// The backend sends back each line that the client writes, which shows that the
// session is still alive.
type echoSession struct {
	w     io.Writer
	r     *bufio.Reader
	close func()

	requestID               string // the X-Id header; empty for TCP
	awaitingResponseHeaders bool   // the response headers have not arrived yet
	initialListenerSettings listenerSettings
}

// A sessionOpenResult describes whether a waypoint accepted a new session, and
// if not, how it ended the session.
type sessionOpenResult string

const (
	sessionAdmitted sessionOpenResult = "admitted"
	sessionDenied   sessionOpenResult = "denied" // by RBAC, or reset without a response
	// With a response from a route or a filter.
	sessionGotLocalReply sessionOpenResult = "rejected"
)

const sessionKindPendingPOST = "POST awaiting its response"

// sessionOpenFuncsByKind holds, for each kind of session, a function that opens
// such a session to a Service. The function returns a nil session unless the
// waypoint admits it.
var sessionOpenFuncsByKind = map[string]func(c *hboneClient, service int) (*echoSession, sessionOpenResult){
	"TCP": func(c *hboneClient, service int) (*echoSession, sessionOpenResult) {
		conn, err := c.openTunnel(serviceVIP(service) + ":9000")
		if err != nil {
			return nil, sessionDenied
		}
		return (&echoSession{
			w:     conn,
			r:     bufio.NewReader(conn),
			close: func() { _ = conn.Close() },
		}).sendLineAndCheckEcho()
	},
	"WebSocket to /":  newHTTP1EchoSessionOpener("GET /", webSocketHeaders, http.StatusSwitchingProtocols),
	"WebSocket to /a": newHTTP1EchoSessionOpener("GET /a", webSocketHeaders, http.StatusSwitchingProtocols),
	// The upstream's "100 Continue" shows that it has received the request.
	sessionKindPendingPOST: newHTTP1EchoSessionOpener("POST /b/x",
		"X-Await: yes\r\nExpect: 100-continue\r\nContent-Length: 5\r\n", http.StatusContinue),
	"stream to /":    http2StreamOpener("/"),
	"stream to /odd": http2StreamOpener("/odd"),
}

const webSocketHeaders = "Connection: Upgrade\r\nUpgrade: websocket\r\n"

func newHTTP1EchoSessionOpener(
	request, headers string, want int,
) func(*hboneClient, int) (*echoSession, sessionOpenResult) {
	return func(c *hboneClient, service int) (*echoSession, sessionOpenResult) {
		conn, err := c.openTunnel(serviceVIP(service) + ":5000")
		if err != nil {
			return nil, sessionDenied
		}
		s := &echoSession{w: conn, r: bufio.NewReader(conn), close: func() { _ = conn.Close() }, requestID: rand.Text()}
		_, _ = fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: service\r\nX-Id: %s\r\n%s\r\n", request, s.requestID, headers)
		resp, err := http.ReadResponse(s.r, nil)
		if err != nil {
			s.closeIfOpen()
			return nil, sessionDenied
		}
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode != want {
			defer s.closeIfOpen()
			return nil, classifyLocalReply(resp)
		}
		if s.awaitingResponseHeaders = want == http.StatusContinue; s.awaitingResponseHeaders {
			return s, sessionAdmitted
		}
		return s.sendLineAndCheckEcho()
	}
}

// http2StreamOpener returns a function that opens a bidirectional HTTP/2 stream
// to path, as a gRPC client does.
func http2StreamOpener(path string) func(*hboneClient, int) (*echoSession, sessionOpenResult) {
	return func(c *hboneClient, service int) (*echoSession, sessionOpenResult) {
		body, w := io.Pipe()
		ctx, cancel := context.WithCancel(context.Background())
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://service:5000"+path, body)
		testutil.NoError(c.mesh.t, err)
		req.Header = http.Header{"X-Echo": {"yes"}, "X-Id": {rand.Text()}}
		h := c.http2Client(serviceVIP(service) + ":5000")
		h.Timeout = 0
		resp, err := h.Do(req) //nolint:bodyclose // Ending the session closes the response body.
		if err != nil {
			cancel()
			h.CloseIdleConnections()
			return nil, sessionDenied
		}
		s := &echoSession{w: w, r: bufio.NewReader(resp.Body), requestID: req.Header.Get("X-Id")}
		s.close = func() {
			cancel()
			_ = resp.Body.Close()
			h.CloseIdleConnections()
		}
		if resp.StatusCode != http.StatusOK {
			defer s.closeIfOpen()
			return nil, classifyLocalReply(resp)
		}
		return s.sendLineAndCheckEcho()
	}
}

// classifyLocalReply returns the admission result for a response that the
// waypoint generated itself.
func classifyLocalReply(resp *http.Response) sessionOpenResult {
	if body, _ := io.ReadAll(resp.Body); string(body) == "RBAC: access denied" {
		return sessionDenied
	}
	return sessionGotLocalReply
}

// sendLineAndCheckEcho determines whether the waypoint allowed the session s by
// sending a line on it. If the line is echoed, it returns s and
// sessionAdmitted. Otherwise it closes s and returns sessionDenied.
func (s *echoSession) sendLineAndCheckEcho() (*echoSession, sessionOpenResult) {
	if s.echo() != nil {
		s.closeIfOpen()
		return nil, sessionDenied
	}
	return s, sessionAdmitted
}

// closeIfOpen closes s, which may be nil.
func (s *echoSession) closeIfOpen() {
	if s != nil {
		s.close()
	}
}

// echo writes a line to the echo server and reads the line back. If s is an
// HTTP request whose response has not started, echo reads the line from the
// response, which completes the request.
func (s *echoSession) echo() error {
	defer time.AfterFunc(testutil.WaitLimit, s.close).Stop()
	if _, err := io.WriteString(s.w, "ping\n"); err != nil {
		return err
	}
	r := s.r
	if s.awaitingResponseHeaders {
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

// waitForReset waits for the waypoint to reset s. It returns an error if s
// receives more data or is still open after 10 seconds.
func (s *echoSession) waitForReset() error {
	late := time.AfterFunc(testutil.WaitLimit, s.close)
	_, err := s.r.ReadByte()
	switch {
	case !late.Stop():
		return errors.New("it is still open")
	case err == nil:
		return errors.New("it received a different response")
	}
	return nil
}
