package identity

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// inMemory returns a listener and the options by which a gRPC client reaches it, for tests in simulated time.
func inMemory() (net.Listener, []grpc.DialOption) {
	ln := bufconn.Listen(1 << 16)
	return ln, []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return ln.DialContext(ctx) })}
}

// simulation is a source with its store, and a CA that issues certificates for an hour, in simulated time.
type simulation struct {
	ca     *caServer
	source *csrSource
	store  *Store
	log    lines

	mu       sync.Mutex
	attempts []attempt
}

// attempt is what CSRConfig.Observe hears of a request.
type attempt struct {
	ended   time.Time
	latency time.Duration
	code    codes.Code
}

func simulate(t *testing.T, test func(*testing.T, *simulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ln, options := inMemory()
		ca, cfg := startCAOn(t, ln)
		s := &simulation{ca: ca}
		cfg.Log, cfg.CSR.Address = s.log.logger(), "localhost:15012"
		cfg.CSR.Observe = func(latency time.Duration, err error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.attempts = append(s.attempts, attempt{time.Now(), latency, status.Code(err)})
		}
		s.source, s.store = testutil.Must(newCSRSource(cfg)), pollingStore(t, cfg.Root, &s.log)
		s.source.dialOptions = options
		test(t, s)
	})
}

func (s *simulation) observed() []attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.attempts)
}

// renew asks for one certificate.
func (s *simulation) renew(ctx context.Context) error {
	_, err := s.source.renew(ctx, s.store)
	return err
}

// An external signer waits for somebody to approve the request. The pod waits with it, says so, and asks once.
func TestSlowCA(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.ca.set(func() { s.ca.delay = 70 * time.Second })
		keepRunning(t, s.source, s.store)
		pass(15*time.Second - time.Millisecond)
		s.log.want(t)
		pass(time.Millisecond)
		s.log.want(t, "waiting for the CA to sign the certificate…10m0s")
		pass(55 * time.Second)
		wantError(t, s.store.Err(WorkloadCertificate), "")
		if n := s.ca.calls(); n != 1 {
			t.Errorf("%d requests, want one", n)
		}
		if got := s.observed(); len(got) != 1 || got[0].latency != 70*time.Second {
			t.Errorf("observed %v", got)
		}
	})
}

// A CA that has forgotten a request is asked again after ten minutes.
func TestForgetfulCA(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.ca.set(func() { s.ca.delay = time.Hour })
		keepRunning(t, s.source, s.store)
		synctest.Wait()
		s.ca.set(func() { s.ca.delay = 0 })
		pass(11 * time.Minute)
		wantError(t, s.store.Err(WorkloadCertificate), "")
		if got := s.observed(); len(got) != 2 || got[0].latency != 10*time.Minute {
			t.Errorf("observed %v", got)
		}
	})
}

// span is the least and the most that a pause with jitter may be.
type span struct{ least, most time.Duration }

func (s span) has(d time.Duration) bool { return s.least <= d && d <= s.most }

// upTo is a pause between two rounds of attempts: from the half of so many seconds to all of them.
func upTo(seconds float64) span {
	d := time.Duration(seconds * float64(time.Second))
	return span{d / 2, d}
}

// When the CA is asked again, by what it has answered.
func TestPausesBetweenRequests(t *testing.T) {
	type step struct {
		answer codes.Code
		pause  span
	}
	about := func(ms time.Duration) span { return span{ms * 900 * time.Microsecond, ms * 1100 * time.Microsecond} }
	// A round ends with the first answer, or with the fifth if the code is one that Istio retries.
	rounds := func(code codes.Code, quick bool, seconds ...float64) (steps []step) {
		for _, s := range seconds {
			if quick {
				steps = append(steps, step{code, about(100)}, step{code, about(200)}, step{code, about(400)}, step{code, about(800)})
			}
			steps = append(steps, step{code, upTo(s)})
		}
		return steps
	}
	signed := []step{{codes.OK, span{29*time.Minute + 23*time.Second, 30*time.Minute + 36*time.Second}}} // 49 to 51 % of an hour
	for name, steps := range map[string][]step{
		"at half of each life":          slices.Concat(signed, signed),
		"a refused token":               rounds(codes.Unauthenticated, false, 0.5, 1, 2, 4, 8, 16, 30, 30),
		"a CA in trouble":               rounds(codes.Internal, true, 0.5, 1, 2, 4, 8),
		"no CA, and no certificate yet": rounds(codes.Unavailable, true, 0.5, 1, 2, 2, 2, 2, 2, 2),
		"no CA to renew a certificate":  slices.Concat(signed, rounds(codes.Unavailable, true, 0.5, 1, 2, 4, 8, 16, 30)),
		"a success forgets the failures": slices.Concat(
			rounds(codes.PermissionDenied, false, 0.5, 1, 2), signed, rounds(codes.PermissionDenied, false, 0.5, 1)),
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				var all time.Duration
				for _, st := range steps {
					s.ca.set(func() { s.ca.fail = append(s.ca.fail, status.Error(st.answer, "no")) })
					all += st.pause.most
				}
				keepRunning(t, s.source, s.store)
				pass(all)
				got := s.observed()
				if len(got) <= len(steps) {
					t.Fatalf("%d requests, want more than %d", len(got), len(steps))
				}
				for i, st := range steps {
					if pause := got[i+1].ended.Sub(got[i].ended); got[i].code != st.answer || !st.pause.has(pause) {
						t.Errorf("answer %d is %v with a pause of %v; want %v with %v to %v", i, got[i].code, pause, st.answer, st.pause.least, st.pause.most)
					}
				}
			})
		})
	}
}

// Proxies that began together must not ask together: pauses use all of their span, and no more.
func TestPausesAreSpread(t *testing.T) {
	now := time.Now()
	renewal := func(ratio, jitter float64, life time.Duration) func() time.Duration {
		c := testutil.Must(newCSRSource(SourceConfig{CSR: CSRConfig{
			Address: "localhost:15012", TrustDomain: "a", Namespace: "b", ServiceAccount: "c", GraceRatio: ratio, GraceJitter: jitter,
		}}))
		return func() time.Duration { return c.rotateAfter(now, now.Add(life)) }
	}
	const h = time.Hour
	for name, c := range map[string]struct {
		pause func() time.Duration
		span
	}{
		"the first after a failure":   {func() time.Duration { return backoff(0, backoffMax) }, upTo(0.5)},
		"after very many failures":    {func() time.Duration { return backoff(100, backoffMax) }, upTo(30)},
		"renewal by default":          {renewal(0, 0, 100*h), span{49 * h, 51 * h}},
		"with a fifth left":           {renewal(0.2, 0.1, 100*h), span{70 * h, 90 * h}},
		"never after the end":         {renewal(0.1, 0.2, 100*h), span{70 * h, 100 * h}},
		"with all of the life left":   {renewal(1, 0.1, 100*h), span{500 * time.Millisecond, 10 * h}},
		"of a very short certificate": {renewal(0, 0, 100*time.Millisecond), span{500 * time.Millisecond, 500 * time.Millisecond}},
	} {
		pauses := make([]time.Duration, 20000)
		for i := range pauses {
			pauses[i] = c.pause()
		}
		// That none of so many falls into the first or last 200th of the span has a chance below 10^-21.
		edge := (c.most - c.least) / 200
		if least, most := slices.Min(pauses), slices.Max(pauses); !(span{c.least, c.least + edge}).has(least) || !(span{c.most - edge, c.most}).has(most) {
			t.Errorf("%s: %v to %v, want %v to %v", name, least, most, c.least, c.most)
		}
	}
}

// The log counts failures, and says what was issued.
func TestLogOfRequests(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		refused := status.Error(codes.Unauthenticated, "who are you")
		s.ca.set(func() { s.ca.fail = []error{refused, refused} })
		keepRunning(t, s.source, s.store)
		pass(time.Minute)
		s.log.want(t, "failed to get a workload certificate…failures=1…CA localhost:15012: …who are you", "failed to get a workload certificate…failures=2",
			fmt.Sprintf("certificate issued…identity=%s serial=%x chain=1", waypointID, statusOf(s.store, WorkloadCertificate).Chain[0].SerialNumber))
	})
	simulate(t, func(t *testing.T, s *simulation) {
		s.ca.set(func() { s.ca.identity = clientID })
		wantError(t, s.renew(t.Context()), "")
		s.log.want(t, "a different identity…requested="+waypointID+" issued="+clientID, "certificate issued…identity="+clientID)
	})
	simulate(t, func(t *testing.T, s *simulation) {
		s.source.port = plaintextPort
		testutil.Must(s.source.transport())
		s.log.want(t, "WARN…connecting to the CA without TLS")
	})
}

// A source that is told to end asks no more and complains of nothing, wherever it waits.
func TestEndOfRequests(t *testing.T) {
	for name, prepare := range map[string]func(*caServer){
		"for an answer":      func(ca *caServer) { ca.delay = time.Hour },
		"for the next try":   func(ca *caServer) { ca.fail = []error{status.Error(codes.Unavailable, "no")} },
		"for the next round": func(ca *caServer) { ca.fail = []error{status.Error(codes.Unauthenticated, "no")} },
		"for the renewal":    func(*caServer) {},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				s.ca.set(func() { prepare(s.ca) })
				ctx, cancel := context.WithCancel(t.Context())
				var before string
				time.AfterFunc(time.Millisecond, func() { before = s.log.String(); cancel() })
				if err := s.source.Run(ctx, s.store); !errors.Is(err, context.Canceled) {
					t.Errorf("Run returned %v", err)
				}
				pass(time.Minute)
				if n := len(s.observed()); n != 1 {
					t.Errorf("%d requests, want one", n)
				}
				if later := strings.TrimPrefix(s.log.String(), before); later != "" {
					t.Errorf("logged at the end: %s", later)
				}
			})
		})
	}
}

// What a request needs of files and settings. Without it the CA is not asked.
func TestRequestsThatAreNotSent(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*testing.T, *csrSource)
		err     string
	}{
		"no root":  {func(t *testing.T, c *csrSource) { removeFile(t, c.root, istiodRootFile) }, "no root certificate to verify the CA"},
		"no token": {func(t *testing.T, c *csrSource) { removeFile(t, c.root, tokenFile) }, "Unavailable desc = reading the service account token"},
		"an optional token that cannot be read": {
			func(_ *testing.T, c *csrSource) { c.TokenOptional, c.tokenPath = true, c.root }, "reading the service account token"},
		"a named root that is not there": {func(_ *testing.T, c *csrSource) { c.RootCA = "none.pem" }, "none.pem: no such file"},
		"an address that is none":        {func(_ *testing.T, c *csrSource) { c.Address = "%zz:15012" }, `CA address "%zz:15012"`},
		"a key that cannot be made":      {func(_ *testing.T, c *csrSource) { c.Key = KeyKind{RSABits: 1024} }, "generating the workload key: invalid WORKLOAD_RSA_KEY_SIZE"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, s *simulation) {
				c.prepare(t, s.source)
				wantError(t, s.renew(t.Context()), c.err)
				if n := s.ca.calls(); n != 0 {
					t.Errorf("%d requests", n)
				}
			})
		})
	}
}

// The token may be in another file than Istio's.
func TestTokenFile(t *testing.T) {
	ca, cfg := startCA(t)
	ca.set(func() { ca.token = "another" })
	cfg.CSR.TokenFile = "token"
	writeFile(t, []byte("another"), cfg.Root, "token")
	_, err := testutil.Must(newCSRSource(withDefaults(cfg))).renew(t.Context(), NewStore(StoreOptions{}))
	wantError(t, err, "")
}

// What is not set is not sent.
func TestPlainRequest(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.source.ClusterID, s.source.CertSigner = "", ""
		wantError(t, s.renew(t.Context()), "")
		s.ca.set(func() {
			if id, md := s.ca.metadata[0].Get("clusterid"), s.ca.requests[0].GetMetadata(); id != nil || md != nil {
				t.Errorf("cluster %q, metadata %v", id, md)
			}
		})
	})
}

// A certificate is not taken without roots that can be used.
func TestAnswersWithoutRoots(t *testing.T) {
	for _, roots := range []string{"rubbish", ""} {
		simulate(t, func(t *testing.T, s *simulation) {
			s.ca.set(func() { s.ca.roots = &roots })
			wantError(t, s.renew(t.Context()), "invalid response from the CA: root: ")
			if s.store.Ready(WorkloadCertificate) {
				t.Errorf("with the roots %q the certificate is in use", roots)
			}
		})
	}
}

// The elements of an answer may or may not end their last line.
func TestChainOfAnAnswer(t *testing.T) {
	got := testutil.Must(splitChain([]string{"leaf", "first\n\n", "second\n", "root"}))
	if string(got.chain) != "leaf\nfirst\nsecond\n" || string(got.root) != "root" {
		t.Errorf("chain %q, root %q", got.chain, got.root)
	}
}

// OUTPUT_CERTS is a copy for others: the certificate is in use whether or not it can be written.
func TestOutputOfIssuedCertificates(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.source.outputDir = filepath.Join(s.source.root, "out")
		wantError(t, s.renew(t.Context()), "")
		s.log.want(t, "certificate issued")
		read := func(name string) []byte { return testutil.Must(os.ReadFile(filepath.Join(s.source.outputDir, name))) }
		pair, _, err := parseKeyPair(read(certChainFile), read(keyFile))
		wantError(t, err, "")
		if pair.Leaf.SerialNumber.String() != serialOf(s.store) || string(read(rootCertFile)) != string(s.ca.ca.pem) {
			t.Error("the files are not what is in use")
		}

		s.source.outputDir = filepath.Join(s.source.root, tokenFile)
		wantError(t, s.renew(t.Context()), "")
		s.log.want(t, "failed to write certificates to OUTPUT_CERTS", "certificate issued")
	})
}

// The sizes of RSA keys that peers accept.
func TestKeySizes(t *testing.T) {
	for kind, want := range map[KeyKind]string{
		{RSABits: 2047}: "invalid WORKLOAD_RSA_KEY_SIZE 2047", {RSABits: 2048}: "", {RSABits: 8192}: "", {RSABits: 8193}: "invalid WORKLOAD_RSA_KEY_SIZE 8193", {ECDSA: true, RSABits: 1024}: "",
	} {
		_, err := kind.check()
		wantError(t, err, want)
	}
}
