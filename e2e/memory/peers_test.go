//go:build alone || cgroup || gigabyte

package memory

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// The peers use the proxy's own HTTP/2 code, which needs little memory and CPU
// time for thousands of streams.

// timeout is for what should happen at once, even under emulation.
const timeout = 2 * time.Minute

// smallWindow replaces ztunnel's window of 4 MiB in most loads. The proxy's
// buffers then fill after less traffic.
const smallWindow = 16 << 10

// peerOptions configures the peers. They use the proxy's HTTP/2 engine instead of
// hbonepeer, which needs more CPU, because these loads also run in an emulator.
func peerOptions(window uint32) h2.Options {
	return h2.Options{
		InitialWindow:  window,
		MaxWindow:      window,
		PrefaceTimeout: timeout,
		AbuseLimits:    h2.Limits{MaxStreamResetBurst: 1 << 30}, // as in ztunnel
		Logger:         slog.New(slog.DiscardHandler),
	}
}

// A transfer is one large body. The client and the backend both refer to it.
type transfer struct {
	ctx    context.Context
	upload bool
	size   int64
	rate   int             // bytes per second that the receiver reads; 0 stalls it
	start  <-chan struct{} // the sender waits for it
	hurry  <-chan struct{} // the receiver then reads at full speed

	resume      <-chan struct{} // a stalled receiver then reads resumeBytes more
	resumeBytes int

	resumed chan struct{} // it has read them
	arrived chan struct{} // the backend has the request
	flowing chan struct{} // the receiver has the first byte
}

// send writes the body.
func (x *transfer) send(w io.Writer) error {
	select {
	case <-x.start:
	case <-x.ctx.Done():
		return x.ctx.Err()
	}
	for left := x.size; left > 0; left -= int64(len(zeros)) {
		if _, err := w.Write(zeros[:min(left, int64(len(zeros)))]); err != nil {
			return err
		}
	}
	return nil
}

var zeros = make([]byte, 16<<10)

// A slowReader reads at the rate of a transfer, once that is flowing.
type slowReader struct {
	io.Reader
	x        *transfer
	left     int // in this second
	resuming bool
}

func (r *slowReader) Read(p []byte) (int, error) {
	if !isClosed(r.x.flowing) || isClosed(r.x.hurry) {
		return r.Reader.Read(p)
	}
	resume := r.x.resume
	if r.resuming {
		resume = nil
	}
	for r.left == 0 {
		select {
		case <-resume:
			r.resuming = true
			r.left = r.x.resumeBytes
		case <-time.After(time.Second):
			r.left = r.x.rate
		case <-r.x.hurry:
			return r.Reader.Read(p)
		case <-r.x.ctx.Done():
			return 0, r.x.ctx.Err()
		}
	}
	n, err := r.Reader.Read(p[:min(len(p), r.left)])
	r.left -= n
	if r.resuming && r.left == 0 {
		close(r.x.resumed)
	}
	return n, err
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// receive reads the body.
func (x *transfer) receive(r io.Reader) error {
	if _, err := r.Read(make([]byte, 1)); err != nil {
		return err
	}
	close(x.flowing)
	_, err := io.CopyN(io.Discard, r, x.size-1)
	return err
}

// A backend serves the transfers that are registered with it by path. Any other
// request gets an empty response.
type backend struct {
	useHTTP2  bool
	transfers sync.Map
}

// listen accepts HBONE on port 15008 of ip, and plain TCP on the Service's port.
func (b *backend) listen(t *testing.T, ip string, config *tls.Config) {
	mesh, err := net.Listen("tcp", ip+":15008")
	testutil.NoError(t, err)
	a := &hbone.Acceptor{
		TLSConfig: func() (*tls.Config, error) { return config, nil },
		H2Options: func() h2.Options { return peerOptions(smallWindow) },
		Handler: func(s *h2.Stream, _ *hbone.Conn) {
			if _, err := s.ReadHead(new(message.Head)); err == nil && writeOK(s) == nil {
				b.serve(s.AsTunnelConn())
			}
		},
		Logger: slog.New(slog.DiscardHandler),
	}
	go func() { _ = a.Serve(t.Context(), mesh) }()
	t.Cleanup(a.Close)

	plain, err := net.Listen("tcp", fmt.Sprint(ip, ":", testmesh.ServicePort))
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = plain.Close() })
	go func() {
		for {
			c, err := plain.Accept()
			if err != nil {
				return
			}
			// Small buffers fill after less traffic, and one machine holds both ends.
			_ = c.(*net.TCPConn).SetWriteBuffer(32 << 10)
			_ = c.(*net.TCPConn).SetReadBuffer(32 << 10)
			go b.serve(hbone.FromNetConn(c))
		}
	}()
}

func writeOK(s *h2.Stream) error { return s.WriteHead(&message.Head{Status: http.StatusOK}, false) }

func (b *backend) serve(c message.TransportConn) {
	defer c.Reset(message.Cancel)
	if b.useHTTP2 {
		_ = h2.NewServer(c, peerOptions(smallWindow), b.serveStream).Serve()
		return
	}
	r := bufio.NewReaderSize(c, 512)
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		err = b.respond(req.URL.Path, req.Body, c, func(size int64) error {
			_, err := fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", size)
			return err
		})
		if err != nil {
			return
		}
	}
}

func (b *backend) serveStream(s *h2.Stream) {
	var head message.Head
	if _, err := s.ReadHead(&head); err != nil {
		return
	}
	if b.respond(head.Path, s, s, func(int64) error { return writeOK(s) }) == nil {
		_ = s.CloseWrite(nil) // the client reports a failure
	}
}

func (b *backend) respond(path string, r io.Reader, w io.Writer, writeHead func(size int64) error) error {
	found, ok := b.transfers.LoadAndDelete(path)
	if !ok {
		return writeHead(0)
	}
	x := found.(*transfer)
	close(x.arrived)
	if x.upload {
		if err := x.receive(&slowReader{Reader: r, x: x}); err != nil {
			return err
		}
		return writeHead(0)
	}
	if err := writeHead(x.size); err != nil {
		return err
	}
	return x.send(w)
}

// A clientPod has one HBONE connection to the proxy.
type clientPod struct {
	*h2.Conn
	mesh *mesh
}

// dial connects a pod, which stays connected until ctx is done.
func (m *mesh) dial(ctx context.Context, id *testmesh.Identity, window uint32) (*clientPod, error) {
	d := tls.Dialer{NetDialer: &net.Dialer{Timeout: timeout}, Config: id.TLSConfig("")}
	raw, err := d.DialContext(ctx, "tcp", m.config.HBONEAddress())
	if err != nil {
		return nil, err
	}
	c := h2.NewClient(raw, peerOptions(window))
	go func() { _ = c.Serve() }()
	context.AfterFunc(ctx, func() { c.Close(nil) })
	return &clientPod{c, m}, nil
}

// request makes a request in a new tunnel. If x is nil, the request is small.
func (p *clientPod) request(ctx context.Context, x *transfer) error {
	s, err := p.Open()
	for ; errors.Is(err, h2.ErrOutputBlocked); s, err = p.Open() {
		time.Sleep(10 * time.Millisecond)
	}
	if err != nil {
		return err
	}
	tunnel, err := hbone.Connect(ctx, s, p.mesh.config.Authority(), nil, false)
	if err != nil {
		return err
	}
	defer tunnel.Reset(message.Cancel)
	defer context.AfterFunc(ctx, func() { tunnel.Reset(message.Cancel) })()

	head := &message.Head{Method: "GET", Scheme: "http", Authority: "helloworld", Path: "/small"}
	// A slow client reads its socket slowly, whatever windows it has offered.
	var in io.Reader = tunnel
	if x != nil {
		head.Path = fmt.Sprintf("/%p", x)
		p.mesh.backend.transfers.Store(head.Path, x)
		if x.upload {
			head.Method = "POST"
			head.Fields.Append("content-length", strconv.FormatInt(x.size, 10))
		} else {
			in = &slowReader{Reader: tunnel, x: x}
		}
	}
	exchange := exchangeHTTP1
	if p.mesh.backend.useHTTP2 {
		exchange = exchangeHTTP2
	}
	out, readHead, err := exchange(in, tunnel, head)
	if err != nil {
		return err
	}
	if x != nil && x.upload {
		go func() { _ = x.send(out) }() // the response tells of a failure
	}
	status, body, err := readHead()
	switch {
	case err != nil:
		return err
	case status != http.StatusOK:
		return errors.New(http.StatusText(status))
	case x != nil && !x.upload:
		return x.receive(body)
	}
	return nil
}

// A headReader waits for a response, and returns its status and body.
type headReader func() (int, io.Reader, error)

func exchangeHTTP1(in io.Reader, c message.TransportConn, head *message.Head) (io.Writer, headReader, error) {
	var text strings.Builder
	fmt.Fprintf(&text, "%s %s HTTP/1.1\r\nHost: %s\r\n", head.Method, head.Path, head.Authority)
	if size, ok := head.Get("content-length"); ok {
		fmt.Fprintf(&text, "Content-Length: %s\r\n", size)
	}
	_, err := io.WriteString(c, text.String()+"\r\n")
	return c, func() (int, io.Reader, error) {
		resp, err := http.ReadResponse(bufio.NewReaderSize(in, 512), nil) //nolint:bodyclose // the tunnel is reset
		if err != nil {
			return 0, nil, err
		}
		return resp.StatusCode, resp.Body, nil
	}, err
}

func exchangeHTTP2(in io.Reader, c message.TransportConn, head *message.Head) (io.Writer, headReader, error) {
	conn := h2.NewClient(struct {
		io.Reader
		io.WriteCloser
	}{in, c}, peerOptions(4<<20)) // Go's default window
	go func() { _ = conn.Serve() }()
	s, err := conn.Open()
	if err != nil {
		return nil, nil, err
	}
	return s, func() (int, io.Reader, error) {
		var resp message.Head
		_, err := s.ReadHead(&resp)
		return resp.Status, s, err
	}, s.WriteHead(head, head.Method == http.MethodGet)
}
