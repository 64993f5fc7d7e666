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

func answerWith(version string, sec *tlsv3.Secret) *discoveryv3.DiscoveryResponse {
	return &discoveryv3.DiscoveryResponse{VersionInfo: version, Nonce: "n" + version, Resources: []*anypb.Any{testutil.Must(anypb.New(sec))}}
}

// fickleAgent is an SDS server that ends the streams for the certificate with one code after the other; with OK it sends the certificate first.
// All other streams it leaves waiting.
type fickleAgent struct {
	secretv3.UnimplementedSecretDiscoveryServiceServer
	certificate *tlsv3.Secret
	ends        []codes.Code

	mu    sync.Mutex
	asked []time.Time
}

func (a *fickleAgent) StreamSecrets(stream secretv3.SecretDiscoveryService_StreamSecretsServer) error {
	request, err := stream.Recv()
	if err != nil {
		return err
	}
	n := len(a.ends)
	if slices.Contains(request.GetResourceNames(), WorkloadCertificate) {
		a.mu.Lock()
		n, a.asked = len(a.asked), append(a.asked, time.Now())
		a.mu.Unlock()
	}
	switch {
	case n >= len(a.ends):
		<-stream.Context().Done()
		return stream.Context().Err()
	case a.ends[n] == codes.OK:
		return stream.Send(answerWith("1", a.certificate))
	}
	return status.Error(a.ends[n], "no")
}

// An SDS server is asked again within two seconds, and sooner after it has sent a secret. The log has each failure, but not the source's own end.
func TestPausesBetweenStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const unregistered = "retrying…check that the workload is registered"
		steps := []struct {
			end   codes.Code
			pause span
			log   string
		}{
			{codes.PermissionDenied, upTo(0.5), unregistered},
			{codes.InvalidArgument, upTo(1), unregistered},
			{codes.Internal, upTo(2), `Internal desc = no"`},
			{codes.Internal, upTo(2), `Internal desc = no"`},
			{codes.OK, upTo(0.5), "error=EOF"},
			{codes.Internal, upTo(1), `Internal desc = no"`},
		}
		chain, key := newTestCA(t, "mesh", nil).issue(t, leaf{})
		a := &fickleAgent{certificate: certificateSecret(WorkloadCertificate, chain, key)}
		var logged []string
		for _, s := range steps {
			a.ends, logged = append(a.ends, s.end), append(logged, s.log)
		}
		ln, options := inMemory()
		server := grpc.NewServer()
		secretv3.RegisterSecretDiscoveryServiceServer(server, a)
		go func() { _ = server.Serve(ln) }() // ends with Stop
		defer server.Stop()

		var log lines
		store := NewStore(StoreOptions{})
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel)
		wantError(t, (&sdsSource{socket: "/%zz", dialOptions: options}).Run(ctx, store), "invalid URL escape")
		wantError(t, (&sdsSource{socket: "/socket", log: log.logger(), dialOptions: options}).Run(ctx, store), "context canceled")
		wantError(t, store.Err(WorkloadCertificate), "")
		log.want(t, logged...)
		a.mu.Lock()
		defer a.mu.Unlock()
		if len(a.asked) != len(steps)+1 {
			t.Fatalf("%d streams, want %d", len(a.asked), len(steps)+1)
		}
		for i, s := range steps {
			if pause := a.asked[i+1].Sub(a.asked[i]); !s.pause.has(pause) {
				t.Errorf("pause %d is %v, want %v to %v", i, pause, s.pause.least, s.pause.most)
			}
		}
	})
}

// scriptedStream is a client of SDS and its one stream, which gives its answers and then an error.
type scriptedStream struct {
	secretv3.SecretDiscoveryServiceClient
	grpc.ClientStream
	refused bool // there is no stream
	sends   int  // how many requests it takes
	answers []*discoveryv3.DiscoveryResponse
	sent    []string
}

func (s *scriptedStream) StreamSecrets(context.Context, ...grpc.CallOption) (secretv3.SecretDiscoveryService_StreamSecretsClient, error) {
	if s.refused {
		return nil, errors.New("no connection")
	}
	return s, nil
}

func (s *scriptedStream) Send(r *discoveryv3.DiscoveryRequest) error {
	if len(s.sent) == s.sends {
		return io.EOF
	}
	detail := r.GetErrorDetail()
	s.sent = append(s.sent, fmt.Sprintf("%s/%s/%v/%s", r.GetVersionInfo(), r.GetResponseNonce(), codes.Code(detail.GetCode()), detail.GetMessage()))
	return nil
}

func (s *scriptedStream) Recv() (*discoveryv3.DiscoveryResponse, error) {
	if s.refused {
		return nil, errors.New("read after its end")
	}
	if len(s.answers) == 0 {
		s.refused = true
		return nil, errors.New("the server has gone")
	}
	answer := s.answers[0]
	s.answers = s.answers[1:]
	return answer, nil
}

// A good secret is confirmed with its version; a bad one is refused with the reason and the last good version.
func TestDialogueWithAnSDSServer(t *testing.T) {
	type answers = []*discoveryv3.DiscoveryResponse
	good, bad := answerWith("1", &tlsv3.Secret{Name: "a"}), answerWith("2", &tlsv3.Secret{Name: "b"})
	const ask, confirm, refuse, gone = "//OK/", "1/n1/OK/", `/n2/InvalidArgument/the response does not contain secret "a"`, "the server has gone"
	for name, c := range map[string]struct {
		stream scriptedStream
		sent   []string // version/nonce/code/reason
		got    bool
		err    string
	}{
		"no stream":                       {scriptedStream{refused: true}, nil, false, "no connection"},
		"it ends before the request":      {scriptedStream{}, nil, false, gone},
		"it ends without an answer":       {scriptedStream{sends: 9}, []string{ask}, false, gone},
		"a bad secret":                    {scriptedStream{sends: 9, answers: answers{bad}}, []string{ask, refuse}, false, gone},
		"a good one, then a bad one":      {scriptedStream{sends: 9, answers: answers{good, bad}}, []string{ask, confirm, "1" + refuse}, true, gone},
		"it ends before the confirmation": {scriptedStream{sends: 1, answers: answers{good}}, []string{ask}, true, gone},
	} {
		t.Run(name, func(t *testing.T) {
			var log lines
			got, err := (&sdsSource{log: log.logger()}).follow(t.Context(), &c.stream, "a", func(*tlsv3.Secret) error { return nil })
			wantError(t, err, c.err)
			if got != c.got || !slices.Equal(c.stream.sent, c.sent) {
				t.Errorf("got a secret: %t, sent %q; want %t, %q", got, c.stream.sent, c.got, c.sent)
			}
			if said, refused := strings.Contains(log.String(), "failed to apply"), strings.Contains(fmt.Sprint(c.sent), refuse); said != refused {
				t.Errorf("the log has %q", log.String())
			}
		})
	}
}

// WORKLOAD_IDENTITY_SOCKET_TIMEOUT: the socket is looked for ten times a second, and then the CA is asked. The search leaves no file behind.
func TestWaitingForASocket(t *testing.T) {
	for _, c := range []struct {
		comes, waits time.Duration
		source       string
	}{
		{250 * time.Millisecond, 300 * time.Millisecond, "SDS server at "},
		{time.Hour, time.Second, "CA "},
	} {
		synctest.Test(t, func(t *testing.T) {
			root := testutil.Must(os.MkdirTemp("", "sds")) // t.TempDir can exceed the length of a socket's path
			defer removeFile(t, root)
			dir := filepath.Join(root, sdsSocketDir)
			wantError(t, os.MkdirAll(dir, 0o700), "")
			listening := make(chan net.Listener, 1)
			server := time.AfterFunc(c.comes, func() { listening <- testutil.Must(net.Listen("unix", filepath.Join(dir, defaultSDSSocket))) })
			start := time.Now()
			got := testutil.Must(NewSource(SourceConfig{Root: root, SDSTimeout: time.Second,
				CSR: CSRConfig{Address: "localhost:15012", TrustDomain: "a", Namespace: "b", ServiceAccount: "c"}})).String()
			if d := time.Since(start); d != c.waits || !strings.HasPrefix(got, c.source) {
				t.Errorf("%q after %v, want %q after %v", got, d, c.source, c.waits)
			}
			if !server.Stop() {
				wantError(t, (<-listening).Close(), "")
			}
			if left := testutil.Must(os.ReadDir(dir)); len(left) > 0 {
				t.Errorf("left behind: %v", left)
			}
		})
	}
}
