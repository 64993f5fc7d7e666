package h2lite_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/e2e/bench/h2lite"
)

// A collectingClient sends a fixed number of sequential requests and records
// the responses.
type collectingClient struct {
	t                 *testing.T
	conn              *h2lite.Conn
	headers           *h2lite.PreencodedHeaders
	remainingRequests int
	streamID          uint32
	responseStatuses  []string
	body              bytes.Buffer
}

func (c *collectingClient) sendNextRequest() {
	if c.remainingRequests--; c.remainingRequests >= 0 {
		c.streamID += 2
		c.conn.QueueHeaders(c.streamID, c.headers, 0, false)
		c.conn.QueueData(c.streamID, []byte("ping"), true)
	}
}

func (c *collectingClient) OnHeaders(_ uint32, fields []hpack.HeaderField, end bool) error {
	for _, f := range fields {
		if f.Name == ":status" {
			c.responseStatuses = append(c.responseStatuses, f.Value)
		}
	}
	if end {
		c.sendNextRequest()
	}
	return nil
}

func (c *collectingClient) OnData(_ uint32, p []byte, end bool) error {
	c.body.Write(p)
	if end {
		c.sendNextRequest()
	}
	return nil
}

func tcpPair(t *testing.T) (client, server net.Conn) {
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	client, err = (&net.Dialer{}).DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	server, err = l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _, _ = client.Close(), server.Close(), l.Close() })
	deadline := time.Now().Add(20 * time.Second)
	_, _ = client.SetDeadline(deadline), server.SetDeadline(deadline)
	return client, server
}

// TestClientAgainstXNet runs the client against the x/net/http2 server, with
// more data than fits in the initial connection window.
func TestClientAgainstXNet(t *testing.T) {
	client, server := tcpPair(t)
	const requests, size = 200, 1000
	go (&http2.Server{}).ServeConn(server, &http2.ServeConnOpts{
		Context: context.Background(),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body) // a short read fails the check below
			if string(body) != "ping" || r.URL.Path != "/x" || r.Host != "service" ||
				r.Header.Get("X-Long") != "some value" {
				w.WriteHeader(http.StatusBadRequest)
			}
			_, _ = w.Write(bytes.Repeat([]byte("x"), size))
		}),
	})
	c := &collectingClient{
		t:                 t,
		conn:              h2lite.NewClient(client),
		remainingRequests: requests,
		streamID:          ^uint32(0),
		headers: h2lite.EncodeHeaders([]hpack.HeaderField{
			{Name: ":method", Value: "POST"}, {Name: ":scheme", Value: "http"}, {Name: ":path", Value: "/x"},
			{Name: ":authority", Value: "service"},
			{Name: "x-long", Value: "some value"},
		}),
	}
	c.sendNextRequest()
	for c.remainingRequests >= 0 {
		if err := c.conn.ReadAndHandleFrames(c); err != nil {
			t.Fatal(err)
		}
	}
	for i, s := range c.responseStatuses {
		if s != "200" {
			t.Fatalf("status of response %d = %s, want 200", i, s)
		}
	}
	if len(c.responseStatuses) != requests || c.body.Len() != requests*size {
		t.Errorf("got %d responses with %d bytes, want %v with %v",
			len(c.responseStatuses), c.body.Len(), requests, requests*size)
	}
}

// A grpcStyleServer responds to each request with headers, data and trailers,
// as a gRPC server does.
type grpcStyleServer struct {
	conn                   *h2lite.Conn
	encodedResponseHeaders *h2lite.PreencodedHeaders
	body                   []byte
	receivedBytes          int
}

func (s *grpcStyleServer) OnHeaders(stream uint32, _ []hpack.HeaderField, end bool) error {
	if end {
		s.reply(stream)
	}
	return nil
}

func (s *grpcStyleServer) OnData(stream uint32, p []byte, end bool) error {
	s.receivedBytes += len(p)
	if end {
		s.reply(stream)
	}
	return nil
}

func (s *grpcStyleServer) reply(stream uint32) {
	s.conn.QueueHeaders(stream, s.encodedResponseHeaders, 0, false)
	s.conn.QueueData(stream, s.body, false)
	s.conn.QueueHeaders(stream, s.encodedResponseHeaders, 1, true)
}

// TestServerWorksWithGoHTTP2Client runs the server against the x/net/http2
// client, with many concurrent responses that together exceed a 64 KiB
// connection window.
func TestServerWorksWithGoHTTP2Client(t *testing.T) {
	client, server := tcpPair(t)
	s := &grpcStyleServer{
		conn: h2lite.NewServer(server, nil),
		body: bytes.Repeat([]byte("y"), 9000),
		encodedResponseHeaders: h2lite.EncodeHeaders(
			[]hpack.HeaderField{{Name: ":status", Value: "200"}, {Name: "content-type", Value: "application/grpc"}},
			[]hpack.HeaderField{{Name: "grpc-status", Value: "0"}}),
	}
	go func() {
		for s.conn.ReadAndHandleFrames(s) == nil { //nolint:revive // until the connection closes
		}
	}()
	cc, err := (&http2.Transport{AllowHTTP: true}).NewClientConn(client)
	if err != nil {
		t.Fatal(err)
	}
	results := make(chan error)
	const requests = 30
	for range requests {
		go func() { results <- checkRoundTrip(cc, len(s.body)) }()
	}
	for range requests {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}

func checkRoundTrip(cc *http2.ClientConn, size int) error {
	req, err := http.NewRequest(http.MethodPost, "http://service/x",
		bytes.NewReader(make([]byte, 100)))
	if err != nil {
		return err
	}
	resp, err := cc.RoundTrip(req)
	if err != nil {
		return err
	}
	body, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close() // already read to EOF
	if err != nil || len(body) != size || resp.Trailer.Get("Grpc-Status") != "0" {
		return fmt.Errorf("%d bytes, trailer %v, error %w", len(body), resp.Trailer, err)
	}
	return nil
}
