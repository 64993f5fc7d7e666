package rpc

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A fakeService is a gRPC server that responds to every call with the same
// message. It first resets refusedStreams calls with REFUSED_STREAM.
type fakeService struct{ refusedStreams, calls atomic.Int32 }

func (s *fakeService) serve(t *testing.T) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go s.serveConn(c)
		}
	}()
	return l.Addr().String()
}

func (s *fakeService) serveConn(c net.Conn) {
	defer func() { _ = c.Close() }()
	if _, err := io.ReadFull(c, make([]byte, len(http2.ClientPreface))); err != nil {
		return
	}
	f := http2.NewFramer(c, c)
	if f.WriteSettings() != nil {
		return
	}
	head := func(fields ...string) []byte {
		var b bytes.Buffer
		e := hpack.NewEncoder(&b)
		for i := 0; i < len(fields); i += 2 {
			// Writes to a Buffer cannot fail.
			_ = e.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1]})
		}
		return b.Bytes()
	}
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			return
		}
		id := frame.Header().StreamID
		switch frame := frame.(type) {
		case *http2.HeadersFrame:
			s.calls.Add(1)
			if s.refusedStreams.Add(-1) >= 0 {
				err = f.WriteRSTStream(id, http2.ErrCodeRefusedStream)
			}
		case *http2.DataFrame:
			if !frame.StreamEnded() || s.refusedStreams.Load() >= 0 {
				continue
			}
			err = f.WriteHeaders(http2.HeadersFrameParam{
				StreamID:      id,
				EndHeaders:    true,
				BlockFragment: head(":status", "200", "content-type", "application/grpc"),
			})
			if err == nil {
				err = f.WriteData(id, false, []byte{0, 0, 0, 0, 3, 10, 1, 'a'})
			}
			if err == nil {
				err = f.WriteHeaders(http2.HeadersFrameParam{
					StreamID:      id,
					EndHeaders:    true,
					EndStream:     true,
					BlockFragment: head("grpc-status", "0"),
				})
			}
		}
		if err != nil {
			return
		}
	}
}

func newClusterManager(t *testing.T, address string, o cluster.Options, more ...string) *cluster.Manager {
	t.Helper()
	var endpoints []*compiled.Endpoint
	for _, a := range append(more, address) {
		endpoints = append(endpoints, &compiled.Endpoint{
			Key:         a,
			DisplayName: a,
			Address:     netip.MustParseAddrPort(a),
			Weight:      1,
			Hops:        []compiled.Hop{{Dial: a}},
		})
	}
	m := cluster.NewManager(o)
	t.Cleanup(m.Close)
	const many = 1 << 30
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"service": {
		Name:     "service",
		Protocol: compiled.UpstreamHTTP2,
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: many,
			MaxPending:     many,
			MaxRequests:    many,
			MaxRetries:     many,
		},
		Endpoints: endpoints,
	}}})
	return m
}

func callService(ctx context.Context, m *cluster.Manager) (string, error) {
	response := &wrapperspb.StringValue{}
	err := (&GRPCService{Cluster: "service", Authority: "service"}).Call(ctx, m, "/a.B/C",
		wrapperspb.String("q"), response, nil)
	return response.GetValue(), err
}

// TestRefusedStreamIsRetriedOnce verifies that a call that gets REFUSED_STREAM,
// as happens while a server closes its connection, is retried exactly once.
func TestRefusedStreamIsRetriedOnce(t *testing.T) {
	s := &fakeService{}
	m := newClusterManager(t, s.serve(t), cluster.Options{})
	s.refusedStreams.Store(1)
	got, err := callService(t.Context(), m)
	if err != nil {
		t.Fatalf("callService(): %v", err)
	}
	if got != "a" {
		t.Errorf(`callService() = %q, want "a"`, got)
	}
	if got := s.calls.Load(); got != 2 {
		t.Errorf("calls = %d, want 2", got)
	}
	s.refusedStreams.Store(1000)
	if _, err := callService(t.Context(), m); err == nil || s.calls.Load() != 4 {
		t.Errorf("callService() = %v after %d calls, want an error after 4", err, s.calls.Load())
	}
}

// TestUnresponsiveEndpointIsAvoided verifies that if one of two endpoints is
// dead or hangs, calls with a 100 ms timeout soon all go to the other endpoint.
func TestUnresponsiveEndpointIsAvoided(t *testing.T) {
	hangs, err := net.Listen("tcp", "127.0.0.1:0") // only the kernel accepts connections
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = hangs.Close() })
	for name, silent := range map[string]string{"dead": deadAddress, "hangs": hangs.Addr().String()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newClusterManager(t, (&fakeService{}).serve(t), cluster.Options{Dialer: &hangingDialer{}}, silent)
			c := m.Get("service")
			testutil.WaitFor(t, "calls to avoid the endpoint", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				_, _ = callService(ctx, m)
				// A stall of this machine can make the healthy endpoint look
				// unresponsive too, until a probe has reached it.
				return c.Hosts()[0].IsExcluded() && !c.Hosts()[1].IsExcluded()
			})
			for range 100 {
				if h, err := c.PickHost(&cluster.PickContext{}); err != nil || h != c.Hosts()[1] {
					t.Fatalf("PickHost() = %v, %v, want the second host", h, err)
				}
			}
		})
	}
}

const deadAddress = "192.0.2.1:80"

// A hangingDialer blocks on dials to deadAddress, as if that node had died.
type hangingDialer struct{ net.Dialer }

func (d *hangingDialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if address == deadAddress {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return d.Dialer.DialContext(ctx, network, address)
}

// A slowDialer takes longer to connect than callTimeout.
type slowDialer struct{ net.Dialer }

const callTimeout = 20 * time.Millisecond

func (d *slowDialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	select {
	case <-time.After(5 * callTimeout):
		return d.Dialer.DialContext(ctx, network, address)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// TestSlowDialOutlivesCallTimeout verifies that calls eventually succeed even
// if each one times out before a connection can be established.
func TestSlowDialOutlivesCallTimeout(t *testing.T) {
	m := newClusterManager(t, (&fakeService{}).serve(t), cluster.Options{Dialer: &slowDialer{}})
	for end := time.Now().Add(time.Minute); ; {
		ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
		_, err := callService(ctx, m)
		cancel()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

// A resetCountingStream counts the calls to Reset.
type resetCountingStream struct {
	message.Stream
	resets atomic.Int32
}

func (s *resetCountingStream) Reset(code message.ResetCode) {
	s.resets.Add(1)
	s.Stream.Reset(code)
}

// TestCancelAfterReleaseDoesNotReset verifies that a context that expires while
// a call is being released does not reset the stream. With HTTP/1.1, the stream
// may already belong to the next call.
func TestCancelAfterReleaseDoesNotReset(t *testing.T) {
	m := newClusterManager(t, new(fakeService).serve(t), cluster.Options{})
	s, err := acquireStreamFromCluster(t.Context(), m.Get("service"), message.HTTP2,
		&message.Head{Method: "POST", Path: "/a.B/C", Authority: "service"})
	testutil.NoError(t, err)
	w := &resetCountingStream{Stream: s.lease.Stream}
	s.lease.Stream = w
	s.release(nil)
	s.cancel()
	if n := w.resets.Load(); n != 0 {
		t.Errorf("the stream was reset %d times, want 0", n)
	}
}

// TestWithMetadataReplacesByName verifies that WithInitialMetadata replaces an
// existing gRPC metadata entry only if a new entry has the same key. Keys and
// values alternate in one slice, so a new value that happens to equal an
// existing key must not be mistaken for that key.
func TestWithMetadataReplacesByName(t *testing.T) {
	s := &GRPCService{InitialMetadata: []string{"tenant", "a", "token", "b"}}
	got := s.WithInitialMetadata([]string{"key", "token", "tenant", "c"}).InitialMetadata
	if !slices.Equal(got, []string{"token", "b", "key", "token", "tenant", "c"}) {
		t.Errorf("metadata = %q, want token=b, key=token and tenant=c", got)
	}
}
