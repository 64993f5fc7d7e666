package identity

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	secretv3 "github.com/envoyproxy/go-control-plane/envoy/service/secret/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func newSDSResponse(version string, sec *tlsv3.Secret) *discoveryv3.DiscoveryResponse {
	return &discoveryv3.DiscoveryResponse{
		VersionInfo: version,
		Nonce:       "n" + version,
		Resources:   []*anypb.Any{testutil.Any(sec)},
	}
}

// A flakySDSServer ends each successive stream for the workload certificate
// with the next code in streamEndCodes. For codes.OK, it sends the certificate
// first. All other streams stay open without a response.
type flakySDSServer struct {
	secretv3.UnimplementedSecretDiscoveryServiceServer
	certificate    *tlsv3.Secret
	streamEndCodes []codes.Code

	mu           sync.Mutex
	requestTimes []time.Time
}

func (s *flakySDSServer) StreamSecrets(stream secretv3.SecretDiscoveryService_StreamSecretsServer) error {
	request, err := stream.Recv()
	if err != nil {
		return err
	}
	n := len(s.streamEndCodes)
	if slices.Contains(request.GetResourceNames(), WorkloadSecret) {
		s.mu.Lock()
		n = len(s.requestTimes)
		s.requestTimes = append(s.requestTimes, time.Now())
		s.mu.Unlock()
	}
	switch {
	case n >= len(s.streamEndCodes):
		<-stream.Context().Done()
		return stream.Context().Err()
	case s.streamEndCodes[n] == codes.OK:
		return stream.Send(newSDSResponse("1", s.certificate))
	}
	return status.Error(s.streamEndCodes[n], "no")
}

// TestSDSReconnectDelays verifies that the source reconnects to an SDS server
// within two seconds, and sooner after it has received a secret. Every failure
// is logged, but the cancellation of the source is not.
func TestSDSReconnectDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const unregistered = "retrying…check that the workload is registered"
		steps := []struct {
			end   codes.Code
			pause delayRange
			log   string
		}{
			{codes.PermissionDenied, backoffRange(0.5), unregistered},
			{codes.InvalidArgument, backoffRange(1), unregistered},
			{codes.Internal, backoffRange(2), `Internal desc = no"`},
			{codes.Internal, backoffRange(2), `Internal desc = no"`},
			{codes.OK, backoffRange(0.5), "error=EOF"},
			{codes.Internal, backoffRange(1), `Internal desc = no"`},
		}
		chain, key := newTestCA(t, "mesh", nil).issue(t, leafSpec{})
		a := &flakySDSServer{certificate: newCertificateSecret(WorkloadSecret, chain, key)}
		var logged []string
		for _, s := range steps {
			a.streamEndCodes = append(a.streamEndCodes, s.end)
			logged = append(logged, s.log)
		}
		ln, options := newInMemoryListener()
		server := grpc.NewServer()
		secretv3.RegisterSecretDiscoveryServiceServer(server, a)
		go func() { _ = server.Serve(ln) }() // returns after Stop
		defer server.Stop()

		var log testutil.Buffer
		store := NewStore(StoreOptions{})
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)
		wantError(t, (&sdsSource{socketPath: "/%zz", dialOptions: options}).Run(ctx, store), "invalid URL escape")
		wantError(t, (&sdsSource{socketPath: "/socket", log: log.Logger(), dialOptions: options}).Run(ctx, store),
			"context canceled")
		wantError(t, store.SecretError(WorkloadSecret), "")
		wantLines(t, &log, logged...)
		a.mu.Lock()
		defer a.mu.Unlock()
		if len(a.requestTimes) != len(steps)+1 {
			t.Fatalf("%d streams, want %d", len(a.requestTimes), len(steps)+1)
		}
		for i, s := range steps {
			if pause := a.requestTimes[i+1].Sub(a.requestTimes[i]); !s.pause.contains(pause) {
				t.Errorf("pause %d is %v, want %v to %v", i, pause, s.pause.shortest, s.pause.longest)
			}
		}
	})
}

// A fakeSDSStream is a fake SDS client and its only stream. The stream returns
// the scripted responses and then an error.
type fakeSDSStream struct {
	secretv3.SecretDiscoveryServiceClient
	grpc.ClientStream
	closed       bool // opening or reading the stream fails
	maxSends     int  // number of requests that Send accepts
	responses    []*discoveryv3.DiscoveryResponse
	sentRequests []string
}

func (s *fakeSDSStream) StreamSecrets(
	context.Context, ...grpc.CallOption,
) (secretv3.SecretDiscoveryService_StreamSecretsClient, error) {
	if s.closed {
		return nil, errors.New("no connection")
	}
	return s, nil
}

func (s *fakeSDSStream) Send(r *discoveryv3.DiscoveryRequest) error {
	if len(s.sentRequests) == s.maxSends {
		return io.EOF
	}
	detail := r.GetErrorDetail()
	s.sentRequests = append(s.sentRequests, fmt.Sprintf("%s/%s/%v/%s", r.GetVersionInfo(), r.GetResponseNonce(),
		codes.Code(detail.GetCode()), detail.GetMessage()))
	return nil
}

func (s *fakeSDSStream) Recv() (*discoveryv3.DiscoveryResponse, error) {
	if s.closed {
		return nil, errors.New("read after its end")
	}
	if len(s.responses) == 0 {
		s.closed = true
		return nil, errors.New("the server has gone")
	}
	response := s.responses[0]
	s.responses = s.responses[1:]
	return response, nil
}

// TestSDSAckAndNack verifies that a valid secret is acknowledged with its
// version, and that an invalid secret is NACKed with the reason and the last
// good version.
func TestSDSAckAndNack(t *testing.T) {
	type responses = []*discoveryv3.DiscoveryResponse
	good, bad := newSDSResponse("1", &tlsv3.Secret{Name: "a"}), newSDSResponse("2", &tlsv3.Secret{Name: "b"})
	const subscribe, ack, nack, gone = "//OK/", "1/n1/OK/",
		`/n2/InvalidArgument/the response does not contain secret "a"`, "the server has gone"
	for name, c := range map[string]struct {
		stream fakeSDSStream
		sent   []string // version/nonce/code/reason
		got    bool
		err    string
	}{
		"no stream":                  {fakeSDSStream{closed: true}, nil, false, "no connection"},
		"it ends before the request": {fakeSDSStream{}, nil, false, gone},
		"it ends without a response": {fakeSDSStream{maxSends: 9}, []string{subscribe}, false, gone},
		"a bad secret": {
			fakeSDSStream{maxSends: 9, responses: responses{bad}}, []string{subscribe, nack}, false, gone,
		},
		"a good one, then a bad one": {
			fakeSDSStream{maxSends: 9, responses: responses{good, bad}},
			[]string{subscribe, ack, "1" + nack}, true, gone,
		},
		"it ends before the confirmation": {
			fakeSDSStream{maxSends: 1, responses: responses{good}}, []string{subscribe}, true, gone,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var log testutil.Buffer
			got, err := (&sdsSource{log: log.Logger()}).streamSecret(t.Context(), &c.stream, "a",
				func(*tlsv3.Secret) error { return nil })
			wantError(t, err, c.err)
			if got != c.got || !slices.Equal(c.stream.sentRequests, c.sent) {
				t.Errorf("got a secret: %t, sent %q; want %t, %q", got, c.stream.sentRequests, c.got, c.sent)
			}
			logged, refused := strings.Contains(log.String(), "failed to apply"),
				strings.Contains(fmt.Sprint(c.sent), nack)
			if logged != refused {
				t.Errorf("log = %q, want a failure logged only with a NACK", log.String())
			}
		})
	}
}

// TestMissingSDSSocketFallsBackToCA verifies that the socket is polled ten
// times per second until WORKLOAD_IDENTITY_SOCKET_TIMEOUT expires, and that the
// CA is used after that. The check must leave no file behind.
func TestMissingSDSSocketFallsBackToCA(t *testing.T) {
	for _, c := range []struct {
		appearsAfter, waits time.Duration
		source              string
	}{
		{250 * time.Millisecond, 300 * time.Millisecond, "SDS server at "},
		{time.Hour, time.Second, "CA "},
	} {
		synctest.Test(t, func(t *testing.T) {
			// A path in TMPDIR can exceed the maximum length of a socket path.
			root := testutil.Must(os.MkdirTemp("/tmp", "sds"))
			defer removeFile(t, root)
			dir := filepath.Join(root, sdsSocketDir)
			wantError(t, os.MkdirAll(dir, 0o700), "")
			listening := make(chan net.Listener, 1)
			server := time.AfterFunc(c.appearsAfter, func() {
				listening <- testutil.Must(net.Listen("unix", filepath.Join(dir, defaultSDSSocket)))
			})
			start := time.Now()
			got := testutil.Must(NewSource(SourceConfig{
				RootDir:    root,
				SDSTimeout: time.Second,
				CSR: CSRConfig{
					Address:        "localhost:15012",
					TrustDomain:    "a",
					Namespace:      "b",
					ServiceAccount: "c",
				},
			})).String()
			if d := time.Since(start); d != c.waits {
				t.Errorf("socket appears after %v: NewSource() took %v, want %v", c.appearsAfter, d, c.waits)
			}
			if !strings.HasPrefix(got, c.source) {
				t.Errorf("socket appears after %v: NewSource() = %q, want prefix %q", c.appearsAfter, got, c.source)
			}
			if !server.Stop() {
				wantError(t, (<-listening).Close(), "")
			}
			if left := testutil.Must(os.ReadDir(dir)); len(left) > 0 {
				t.Errorf("leftover files = %v, want none", left)
			}
		})
	}
}
