package xdsclient

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
)

func newThreadSafeRootCAGetter(mu *sync.Mutex, roots **x509.CertPool) func() (*x509.CertPool, error) {
	return func() (*x509.CertPool, error) {
		mu.Lock()
		defer mu.Unlock()
		return *roots, nil
	}
}

// recvUntil reads from stream until it receives a request for typeURL that
// satisfies ok, and returns that request.
func recvUntil(
	stream adstest.Stream, typeURL string, ok func(*discoveryv3.DeltaDiscoveryRequest) bool,
) (*discoveryv3.DeltaDiscoveryRequest, error) {
	for {
		r, err := stream.Recv()
		if err != nil {
			return nil, err
		}
		if r.GetTypeUrl() == typeURL && ok(r) {
			return r, nil
		}
	}
}

func hasNonce(nonce string) func(*discoveryv3.DeltaDiscoveryRequest) bool {
	return func(r *discoveryv3.DeltaDiscoveryRequest) bool { return r.GetResponseNonce() == nonce }
}

func isInitialRequest(r *discoveryv3.DeltaDiscoveryRequest) bool { return r.GetResponseNonce() == "" }

// TestMalformedResourcesAreRejected verifies that resources that cannot be
// decoded are rejected by name, and that the other resources in the response
// are applied.
func TestMalformedResourcesAreRejected(t *testing.T) {
	p := newTestPKI()
	truncated := adstest.Pack(edsCluster("truncated"))
	truncated.Resource.Value = truncated.Resource.Value[:len(truncated.Resource.Value)-3]
	response := &discoveryv3.DeltaDiscoveryResponse{
		TypeUrl: TypeCluster,
		Nonce:   "n1",
		Resources: []*discoveryv3.Resource{
			{Name: "garbage", Resource: &anypb.Any{TypeUrl: TypeCluster, Value: []byte("\xff\xff\xff garbage")}},
			adstest.Pack(edsCluster("good")),
			truncated,
			{Name: "wrong-type", Resource: &anypb.Any{TypeUrl: TypeListener}},
		},
	}
	nackMessage := make(chan string, 1)
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		if _, err := recvUntil(s, TypeCluster, isInitialRequest); err != nil {
			return err
		}
		if err := s.Send(response); err != nil {
			return err
		}
		r, err := recvUntil(s, TypeCluster, hasNonce("n1"))
		if err != nil {
			return err
		}
		nackMessage <- r.GetErrorDetail().GetMessage()
		<-s.Context().Done()
		return nil
	}, p.serverTLS())
	c, h, _ := startClient(t, p, addr, nil)
	got := <-nackMessage
	for _, want := range []string{
		"Error adding/updating cluster(s) ", "garbage: not a valid envoy.config.cluster.v3.Cluster",
		"truncated: not a valid envoy.config.cluster.v3.Cluster", "wrong-type: resource.type_url",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the NACK %q lacks %q", got, want)
		}
	}
	if got := h.acceptedNames(TypeCluster); got != "good" {
		t.Errorf(`accepted clusters = %q, want "good"`, got)
	}
	if s := c.Status(); s.Streams != 1 || !s.Connected {
		t.Errorf("the stream did not survive: %+v", s)
	}
}

// TestClientRetriesRejectedStreams verifies that the client keeps reconnecting
// through each kind of error that istiod returns, and logs each distinct error
// once.
func TestClientRetriesRejectedStreams(t *testing.T) {
	p := newTestPKI()
	streamErrors := []error{
		status.Error(codes.PermissionDenied, "no identities"), status.Error(codes.PermissionDenied, "no identities"),
		status.Error(codes.Unauthenticated, "token expired"),
		status.Error(codes.Unavailable, "server is not ready"), status.Error(codes.Unavailable, "server is not ready"),
		status.Error(codes.ResourceExhausted, "request rate limit exceeded"),
		status.Error(codes.Unknown, "server is not ready to serve discovery information"),
	}
	var attempt atomic.Int32
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		if n := int(attempt.Add(1)); n <= len(streamErrors) {
			return streamErrors[n-1]
		}
		if err := s.Send(&discoveryv3.DeltaDiscoveryResponse{
			TypeUrl: TypeCluster,
			Nonce:   "n",
		}); err != nil {
			return err
		}
		<-s.Context().Done()
		return nil
	}, p.serverTLS())
	c, _, lines := startClient(t, p, addr, nil)
	testutil.WaitFor(t, "connected", func() bool { return c.Status().Connected })
	s := c.Status()
	if want := uint64(len(streamErrors)); s.Failures != want {
		t.Errorf("Failures = %d, want %d", s.Failures, want)
	}
	if want := uint64(len(streamErrors)) + 1; s.Streams != want {
		t.Errorf("Streams = %d, want %d", s.Streams, want)
	}
	for reason, want := range map[string]int{
		"PermissionDenied: no identities": 1, "Unauthenticated: token expired": 1,
		"Unavailable: server is not ready":               1,
		"ResourceExhausted: request rate limit exceeded": 1, "Unknown: server is not ready": 1, "xds: connected": 1,
	} {
		if n := lines.Count(reason); n != want {
			t.Errorf("%q was logged %d times, want %v", reason, n, want)
		}
	}
}

// TestClientWaitsForSilentServer tests a server that accepts the xDS stream but
// never responds. The client must keep the stream open and still send new
// subscriptions on it. The client must also shut down cleanly, which the helper
// startClient checks.
func TestClientWaitsForSilentServer(t *testing.T) {
	p := newTestPKI()
	subscribed := make(chan struct{})
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		_, err := recvUntil(s, TypeSecret, func(r *discoveryv3.DeltaDiscoveryRequest) bool {
			return len(r.GetResourceNamesSubscribe()) == 1 && r.GetResourceNamesSubscribe()[0] == "kubernetes://tls"
		})
		if err != nil {
			return err
		}
		close(subscribed)
		<-s.Context().Done()
		return nil
	}, p.serverTLS())
	c, h, _ := startClient(t, p, addr, nil)
	testutil.WaitFor(t, "the stream opens", func() bool { return c.Status().Streams == 1 })
	c.Subscribe(TypeSecret, "kubernetes://tls")
	<-subscribed
	s := c.Status()
	if s.Connected {
		t.Error("Connected = true, want false")
	}
	if s.Failures != 0 {
		t.Errorf("Failures = %d, want 0", s.Failures)
	}
	if got := h.updateLog(); got != "" {
		t.Errorf("updates = %q, want none", got)
	}
}

// TestStalledTLSHandshakeTimesOut verifies that an attempt fails after
// connectTimeout if the server accepts the connection but never starts TLS.
func TestStalledTLSHandshakeTimesOut(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }() // the error is irrelevant during cleanup
	c, _, _ := startClient(t, newTestPKI(), l.Addr().String(), nil)
	testutil.WaitFor(t, "the attempt fails", func() bool { return c.Status().Failures > 0 })
	if got := c.Status().LastError; !strings.HasPrefix(got, "Unavailable") {
		t.Errorf("LastError = %q, want Unavailable", got)
	}
}

// TestNonReadingServerDoesNotDeadlock uses a server that never reads ACKs and
// sends so many responses that the ACKs exceed the flow-control window. If the
// client stopped receiving while a send was blocked, both sides would deadlock.
func TestNonReadingServerDoesNotDeadlock(t *testing.T) {
	p := newTestPKI()
	const responses = 3000
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		if _, err := recvUntil(s, TypeCluster, isInitialRequest); err != nil {
			return err
		}
		for i := range responses {
			if err := s.Send(&discoveryv3.DeltaDiscoveryResponse{TypeUrl: TypeCluster,
				Nonce: fmt.Sprint(i, strings.Repeat("-", 100))}); err != nil {
				return err
			}
		}
		<-s.Context().Done()
		return nil
	}, p.serverTLS(), grpc.InitialWindowSize(64<<10), grpc.InitialConnWindowSize(64<<10))
	c, _, _ := startClient(t, p, addr, nil)
	testutil.WaitFor(t, "all responses are read", func() bool { return c.Status().Responses == responses })
	s := c.Status()
	if s.Streams != 1 {
		t.Errorf("Status() = %+v, want one stream", s)
	}
	if s.BytesSent > responses*100/2 {
		t.Errorf("sent %d bytes, want the server's full window to have blocked the client", s.BytesSent)
	}
}

// TestResponseAboveDefaultGRPCLimit verifies that a push may exceed gRPC's
// default message size limit of 4 MiB.
func TestResponseAboveDefaultGRPCLimit(t *testing.T) {
	p := newTestPKI()
	large := &clusterv3.Cluster{Name: "large", AltStatName: strings.Repeat("x", 6<<20)}
	want, err := proto.Marshal(large)
	testutil.NoError(t, err)
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		if _, err := recvUntil(s, TypeCluster, isInitialRequest); err != nil {
			return err
		}
		if err := s.Send(&discoveryv3.DeltaDiscoveryResponse{
			TypeUrl: TypeCluster,
			Nonce:   "n",
			Resources: []*discoveryv3.Resource{
				{Name: "large", Resource: &anypb.Any{TypeUrl: TypeCluster, Value: want}},
			},
		}); err != nil {
			return err
		}
		<-s.Context().Done()
		return nil
	}, p.serverTLS())
	c, _, _ := startClient(t, p, addr, nil)
	testutil.WaitFor(t, "it arrives", func() bool {
		_, ok := c.Get(TypeCluster, "large")
		return ok
	})
	r, _ := c.Get(TypeCluster, "large")
	if !bytes.Equal(r.Bytes(), want) || !proto.Equal(r.Any(), &anypb.Any{TypeUrl: TypeCluster, Value: want}) {
		t.Error("the cached resource differs from the sent bytes")
	}
	if got := c.Stats(TypeCluster).Bytes; got != uint64(len(want)) {
		t.Errorf("Stats().Bytes = %d, want %v", got, len(want))
	}
}

// TestSubscribeConcurrently subscribes from many goroutines while responses
// arrive. The server must end up with exactly the wanted names, and no request
// may be a wildcard subscription.
func TestSubscribeConcurrently(t *testing.T) {
	p := newTestPKI()
	const goroutines, names = 8, 20
	var known sync.Map
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		go func() {
			for i := 0; s.Context().Err() == nil; i++ {
				if s.Send(&discoveryv3.DeltaDiscoveryResponse{
					TypeUrl: TypeListener,
					Nonce:   fmt.Sprint(i),
					Resources: []*discoveryv3.Resource{
						adstest.Pack(newListener("l")),
					},
				}) != nil {
					return
				}
			}
		}()
		for {
			r, err := s.Recv()
			if err != nil {
				return err
			}
			if r.GetTypeUrl() != TypeEndpoint {
				continue
			}
			if len(r.GetResourceNamesSubscribe())+len(r.GetResourceNamesUnsubscribe()) == 0 {
				t.Errorf("request = %v, want a subscription change", r)
			}
			for _, n := range r.GetResourceNamesSubscribe() {
				known.Store(n, true)
			}
			for _, n := range r.GetResourceNamesUnsubscribe() {
				known.Delete(n)
			}
		}
	}, p.serverTLS())
	c, _, _ := startClient(t, p, addr, nil)
	var workers sync.WaitGroup
	for g := range goroutines {
		workers.Go(func() {
			for i := range names {
				c.Subscribe(TypeEndpoint, fmt.Sprintf("%d/%d", g, i))
				if i%2 == 1 {
					c.Unsubscribe(TypeEndpoint, fmt.Sprintf("%d/%d", g, i-1))
				}
				_ = c.Snapshot(TypeEndpoint) // a concurrent read
			}
		})
	}
	workers.Wait()
	testutil.WaitFor(t, "the server knows every second name", func() bool {
		n, wrong := 0, false
		known.Range(func(k, _ any) bool {
			n++
			wrong = wrong || strings.HasSuffix(k.(string), "/0")
			return true
		})
		return n == goroutines*names/2 && !wrong
	})
}

// TestTokenIsNotSentOverPlaintext verifies that the token is not sent without
// TLS, and that the client logs this.
func TestTokenIsNotSentOverPlaintext(t *testing.T) {
	token := make(chan string, 1)
	addr := adstest.ServeScript(t, func(s adstest.Stream) error {
		token <- callerMetadata(s.Context(), "authorization")
		<-s.Context().Done()
		return nil
	})
	_, _, lines := startClient(t, &testPKI{}, addr, func(cfg *Config) {
		cfg.Plaintext = true
		cfg.RootCAs = nil
		cfg.Token = func() (string, error) { return "secret", nil }
	})
	if got := <-token; got != "" {
		t.Errorf("authorization header = %q, want none over plaintext", got)
	}
	if lines.Count("not sending the token") != 1 {
		t.Error(`the log does not contain "not sending the token" exactly once`)
	}
}

func TestSecondRunFails(t *testing.T) {
	c, _, _ := startClient(t, newTestPKI(), testutil.ClosedAddress(t), nil)
	testutil.WaitFor(t, "running", c.running.Load)
	if err := c.Run(context.Background()); err == nil || !strings.Contains(err.Error(), "twice") {
		t.Errorf("second Run() = %v, want an error about running twice", err)
	}
}
