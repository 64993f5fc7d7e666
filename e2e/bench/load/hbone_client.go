package load

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// RequestTimeout is the maximum time that one request may take. It is far
// longer than the response time of a proxy that is merely slow.
const RequestTimeout = 30 * time.Second

// A Target describes a proxy and the service to request through it.
type Target struct {
	Addr             string
	TLS              *tls.Config
	ConnectAuthority string   // CONNECT authority (VIP:port)
	LocalAddr        net.Addr // source address; nil means any
	Host             string
	// GrantWindowOnRead makes the client grant flow-control credit only after
	// the application has read a third of the window, as ztunnel does, and not
	// as soon as data arrives. Unread streams then use up the connection
	// window. This mode uses package hbonepeer and costs the client more CPU.
	GrantWindowOnRead bool
	// Nested, if not nil, makes the proxy an east-west gateway. Each connection
	// then carries one tunnel, and inside that an HBONE connection with the TLS
	// configuration and the authority of Nested.
	Nested *Target
}

// h2Options returns the HTTP/2 options that ztunnel's HBONE client was observed
// to use.
func h2Options() h2.Options {
	return h2.Options{
		InitialWindow:     4 << 20,
		ConnWindow:        16 << 20,
		MaxFrameSize:      1 << 20,
		MaxHeaderListSize: 16 << 10,
		KeepaliveInterval: 10 * time.Second,
		Logger:            slog.Default(),
	}
}

// HBONEConn is an HBONE connection.
type HBONEConn struct {
	target          Target
	h2Conn          *h2.Conn
	ztunnelLikeConn *hbonepeer.Conn // replaces h2Conn if GrantWindowOnRead is set
	outer           *HBONEConn      // carries a nested connection
}

// Dial opens an HBONE connection to the proxy.
func Dial(ctx context.Context, t Target) (*HBONEConn, error) {
	d := tls.Dialer{NetDialer: &net.Dialer{LocalAddr: t.LocalAddr, Control: deferLocalPortSelection}, Config: t.TLS}
	raw, err := d.DialContext(ctx, "tcp", t.Addr)
	if err != nil {
		return nil, err
	}
	if t.GrantWindowOnRead {
		c, err := hbonepeer.NewClientConn(raw)
		return &HBONEConn{target: t, ztunnelLikeConn: c}, err
	}
	c := &HBONEConn{target: t, h2Conn: h2.NewClient(raw, h2Options())}
	go func() { _ = c.h2Conn.Serve() }() // errors surface on the streams
	if t.Nested == nil {
		return c, nil
	}
	inner, err := c.dialNested(ctx, *t.Nested)
	if err != nil {
		c.Close()
	}
	return inner, err
}

// dialNested opens an HBONE connection to t inside a tunnel of c.
func (c *HBONEConn) dialNested(ctx context.Context, t Target) (*HBONEConn, error) {
	s, err := c.h2Conn.Open()
	if err != nil {
		return nil, err
	}
	tunnel, err := hbone.Connect(ctx, s, c.target.ConnectAuthority, nil, false)
	if err != nil {
		return nil, err
	}
	secured := tls.Client(hbone.ToNetConn(tunnel), t.TLS)
	if err := secured.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	inner := &HBONEConn{target: t, h2Conn: h2.NewClient(secured, h2Options()), outer: c}
	go func() { _ = inner.h2Conn.Serve() }() // errors surface on the streams
	return inner, nil
}

// deferLocalPortSelection makes the kernel choose the local port at connect
// time, when the destination is known. Otherwise, a socket with a bound address
// needs a port that no connection has used in the last minute, and a scenario
// with a new connection for each request runs out of ports.
func deferLocalPortSelection(_, _ string, c syscall.RawConn) error {
	var err error
	return errors.Join(c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1)
	}), err)
}

// Close closes the connection and its tunnels.
func (c *HBONEConn) Close() {
	if c.ztunnelLikeConn != nil {
		c.ztunnelLikeConn.Close()
		return
	}
	c.h2Conn.Close(nil)
	<-c.h2Conn.Done()
	if c.outer != nil {
		c.outer.Close()
	}
}

// OpenTunnel opens a tunnel to the target's authority. The CONNECT request has
// the same headers that ztunnel sends.
func (c *HBONEConn) OpenTunnel() (*Tunnel, error) {
	return c.openTunnel(c.target.ConnectAuthority, c.target.Host)
}

func (c *HBONEConn) openTunnel(authority, host string) (*Tunnel, error) {
	fields := [][2]string{
		{
			"baggage", "k8s.cluster.name=Kubernetes,k8s.namespace.name=default,k8s.deployment.name=client,service.name=client,service.version=v1",
		},
		{"forwarded", `for="10.244.0.9:41234";host=` + host},
		{"traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00"},
	}
	if c.ztunnelLikeConn != nil {
		s, err := c.ztunnelLikeConn.Connect(authority, fields...)
		if err != nil {
			return nil, err
		}
		return &Tunnel{connectStream: ztunnelLikeStream{s}}, nil
	}
	s, err := c.h2Conn.Open()
	if err != nil {
		return nil, err
	}
	h := message.Head{Method: "CONNECT", Authority: authority}
	for _, f := range fields {
		h.Fields.Append(f[0], f[1])
	}
	if err := s.WriteHead(&h, false); err != nil {
		return nil, err
	}
	for {
		end, err := s.ReadHead(&h)
		if err != nil {
			return nil, fmt.Errorf("CONNECT %s: %w", authority, err)
		}
		if h.IsInformational() {
			continue
		}
		if h.Status != 200 || end {
			s.Reset(message.Cancel)
			return nil, fmt.Errorf("CONNECT %s: status %d", authority, h.Status)
		}
		return &Tunnel{connectStream: s}, nil
	}
}

// A Request is a serialized HTTP/1.1 request together with its expected
// response.
type Request struct {
	WireBytes      []byte
	WantStatus     int
	WantBodyLength int64
	// WantBody is the expected response body. If it is nil, only the length is
	// checked.
	WantBody []byte
	// ReadBytesPerSecond limits how fast the response body is read, in bytes
	// per second. Zero means no limit.
	ReadBytesPerSecond int64
}

// NewGetRequest returns a GET request for path that expects status 200 and a
// body of length bytes.
func (t Target) NewGetRequest(path string, length int64) *Request {
	return t.newRequest("GET", path, 200, length, nil)
}

// deniedBody is the body of Envoy's response to a request that a policy denies.
const deniedBody = "RBAC: access denied"

// NewDeniedPostRequest returns a POST request for path that a policy is
// expected to deny. The expected response is the one that Envoy sends for an
// RBAC denial.
func (t Target) NewDeniedPostRequest(path string) *Request {
	return t.newRequest("POST", path, 403, int64(len(deniedBody)), []byte(deniedBody))
}

// NewDeniedGetRequest returns a GET request for path that a policy is expected
// to deny. The expected response is the one that Envoy sends for an RBAC
// denial.
func (t Target) NewDeniedGetRequest(path string) *Request {
	return t.newRequest("GET", path, 403, int64(len(deniedBody)), []byte(deniedBody))
}

// NewUploadRequest returns a POST request with a body of size bytes that
// expects the backend's default response.
func (t Target) NewUploadRequest(size int64) *Request {
	head := fmt.Sprintf("POST /upload HTTP/1.1\r\nhost: %s\r\nuser-agent: bench\r\naccept: "+
		"*/*\r\ncontent-length: %d\r\n\r\n", t.Host, size)
	return &Request{
		WireBytes:      append([]byte(head), bytes.Repeat([]byte("u"), int(size))...),
		WantStatus:     200,
		WantBodyLength: backend.DefaultBodyLength,
	}
}

// AddHeader adds field, given as "name: value", to the request's headers.
func (r *Request) AddHeader(field string) {
	r.WireBytes = bytes.Replace(r.WireBytes, crlfcrlf, []byte("\r\n"+field+"\r\n\r\n"), 1)
}

func (t Target) newRequest(method, path string, status int, length int64, body []byte) *Request {
	contentLength := ""
	if method == "POST" {
		contentLength = "content-length: 0\r\n"
	}
	return &Request{
		WireBytes: fmt.Appendf(nil, "%s %s HTTP/1.1\r\nhost: %s\r\nuser-agent: bench\r\naccept: */*\r\n%s\r\n", method,
			path, t.Host, contentLength),
		WantStatus:     status,
		WantBodyLength: length,
		WantBody:       body,
	}
}

// A Tunnel is an HBONE tunnel that carries an HTTP/1.1 connection. It is not
// safe for concurrent use.
type Tunnel struct {
	connectStream tunnelStream
	buf           []byte
}

// maxResponseHeaderBytes is larger than the response headers of any proxy under
// test.
const maxResponseHeaderBytes = 2048

// Do sends r, reads the whole response and checks it against r's expectations.
func (t *Tunnel) Do(r *Request) error {
	bodyStart, err := t.sendAndReadHeaders(r)
	if err != nil {
		return err
	}
	return t.readBody(r, bodyStart)
}

// DoWithoutReadingBody sends r and reads only the response headers, leaving the
// body unread.
func (t *Tunnel) DoWithoutReadingBody(r *Request) error {
	_, err := t.sendAndReadHeaders(r)
	return err
}

// sendAndReadHeaders sends r, then reads and checks the response headers. It
// returns the part of the body that was read along with them.
func (t *Tunnel) sendAndReadHeaders(r *Request) (bodyStart []byte, err error) {
	head, bodyStart, err := t.exchangeHeaders(r.WireBytes)
	if err != nil {
		return nil, err
	}
	status, length, err := parseResponseHeader(head)
	if err != nil {
		return nil, err
	}
	if status != r.WantStatus || length != r.WantBodyLength {
		return nil, fmt.Errorf("got response %d with %d bytes, want %d with %d: %q %q", status, length, r.WantStatus,
			r.WantBodyLength, head, bodyStart)
	}
	return bodyStart, nil
}

// exchangeHeaders sends request. It returns the response's header block and the
// part of the body that was read along with it.
func (t *Tunnel) exchangeHeaders(request []byte) (head, bodyStart []byte, err error) {
	if _, err := t.connectStream.Write(request); err != nil {
		return nil, nil, err
	}
	if t.buf == nil {
		t.buf = make([]byte, maxResponseHeaderBytes)
	}
	have, end := 0, -1
	for end < 0 {
		if have == len(t.buf) {
			return nil, nil, fmt.Errorf("response headers exceed %d bytes", maxResponseHeaderBytes)
		}
		n, err := t.connectStream.Read(t.buf[have:])
		have += n
		if err != nil {
			return nil, nil, fmt.Errorf("reading the response headers after %q: %w", t.buf[:have], eofAsUnexpected(err))
		}
		end = bytes.Index(t.buf[:have], crlfcrlf)
	}
	return t.buf[:end], t.buf[end+len(crlfcrlf) : have], nil
}

// readBody reads the rest of the response body and checks it against the
// expectations of r. bodyStart holds the body bytes that were already read
// along with the headers.
func (t *Tunnel) readBody(r *Request, bodyStart []byte) error {
	if int64(len(bodyStart)) > r.WantBodyLength {
		return fmt.Errorf("received %d extra bytes after the response", int64(len(bodyStart))-r.WantBodyLength)
	}
	if r.WantBody != nil {
		got := bytes.Clone(bodyStart)
		rest := make([]byte, r.WantBodyLength-int64(len(bodyStart)))
		if _, err := io.ReadFull(t.connectStream, rest); err != nil {
			return fmt.Errorf("reading the response body: %w", eofAsUnexpected(err))
		}
		if got = append(got, rest...); !bytes.Equal(got, r.WantBody) {
			return fmt.Errorf("got response %q, want %q", got, r.WantBody)
		}
		return nil
	}
	left := r.WantBodyLength - int64(len(bodyStart))
	buf := t.buf
	if left > int64(len(buf)) {
		buf = make([]byte, 64<<10)
	}
	began := time.Now()
	for left > 0 {
		n, err := t.connectStream.Read(buf[:min(left, int64(len(buf)))])
		left -= int64(n)
		if err != nil {
			return fmt.Errorf("response body is missing %d bytes: %w", left, eofAsUnexpected(err))
		}
		if r.ReadBytesPerSecond > 0 {
			due := time.Duration(float64(r.WantBodyLength-left) / float64(r.ReadBytesPerSecond) * float64(time.Second))
			time.Sleep(due - time.Since(began))
		}
	}
	return nil
}

// Echo sends message and verifies that the same bytes are returned.
func (t *Tunnel) Echo(message []byte) error {
	if _, err := t.connectStream.Write(message); err != nil {
		return err
	}
	if len(t.buf) < len(message) {
		t.buf = make([]byte, len(message))
	}
	got := t.buf[:len(message)]
	if _, err := io.ReadFull(t.connectStream, got); err != nil {
		return eofAsUnexpected(err)
	}
	if !bytes.Equal(got, message) {
		return fmt.Errorf("got response %q, want %q", got, message)
	}
	return nil
}

// Close half-closes the tunnel, as a client does after its last response, and
// waits for the proxy to close its side.
func (t *Tunnel) Close() error {
	if err := t.connectStream.CloseWrite(nil); err != nil {
		return err
	}
	var b [1]byte
	n, err := t.connectStream.Read(b[:])
	switch {
	case n > 0:
		return errors.New("received extra bytes after the last response")
	case errors.Is(err, io.EOF):
		return nil
	default:
		return ignoreBenignReset(err)
	}
}

// ignoreBenignReset returns nil if err is a NO_ERROR or CANCEL reset from the
// proxy, and err otherwise. A proxy may close a tunnel that way when no request
// is in flight.
func ignoreBenignReset(err error) error {
	var reset *message.ResetError
	if errors.As(err, &reset) && reset.ResetByPeer && (reset.Code == message.NoError || reset.Code == message.Cancel) {
		return nil
	}
	var strict *hbonepeer.ResetError
	if errors.As(err, &strict) && (strict.Code == http2.ErrCodeNo || strict.Code == http2.ErrCodeCancel) {
		return nil
	}
	return err
}

// Reset aborts the tunnel with the error code CANCEL.
func (t *Tunnel) Reset() { t.connectStream.Reset(message.Cancel) }

func eofAsUnexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

var (
	crlfcrlf            = []byte("\r\n\r\n")
	contentLengthPrefix = []byte("content-length:")
)

// parseResponseHeader returns the status and the Content-Length of the response
// header block h. It ignores all other headers.
func parseResponseHeader(h []byte) (status int, length int64, err error) {
	line, rest, _ := bytes.Cut(h, crlfcrlf[:2])
	if len(line) < 12 || !bytes.HasPrefix(line, []byte("HTTP/1.1 ")) {
		return 0, 0, fmt.Errorf("invalid status line %q", line)
	}
	if status, err = strconv.Atoi(string(line[9:12])); err != nil {
		return 0, 0, fmt.Errorf("invalid status line %q", line)
	}
	for len(rest) > 0 {
		line, rest, _ = bytes.Cut(rest, crlfcrlf[:2])
		if len(line) > len(contentLengthPrefix) &&
			bytes.EqualFold(line[:len(contentLengthPrefix)], contentLengthPrefix) {
			length, err = strconv.ParseInt(string(bytes.TrimSpace(line[len(contentLengthPrefix):])), 10, 64)
			return status, length, err
		}
	}
	return 0, 0, fmt.Errorf("no content-length in %q", h)
}
