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

// newInMemoryListener returns an in-memory listener and the gRPC dial options
// that connect to it, for tests in simulated time.
func newInMemoryListener() (net.Listener, []grpc.DialOption) {
	ln := bufconn.Listen(1 << 16)
	return ln, []grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return ln.DialContext(ctx) }),
	}
}

// A csrSimulation runs a csrSource and its store in simulated time, against a
// CA that issues one-hour certificates.
type csrSimulation struct {
	ca     *fakeCAServer
	source *csrSource
	store  *SecretStore
	log    testutil.Buffer

	mu         sync.Mutex
	caAttempts []caAttempt
}

// A caAttempt records one request to the CA, as reported to
// CSRConfig.OnRequestDone.
type caAttempt struct {
	endTime        time.Time
	latency        time.Duration
	grpcStatusCode codes.Code
}

func runCSRSimulation(t *testing.T, test func(*testing.T, *csrSimulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ln, options := newInMemoryListener()
		ca, cfg := startCAOn(t, ln)
		s := &csrSimulation{ca: ca}
		cfg.Log = s.log.Logger()
		cfg.CSR.Address = "localhost:15012"
		cfg.CSR.OnRequestDone = func(latency time.Duration, err error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.caAttempts = append(s.caAttempts, caAttempt{time.Now(), latency, status.Code(err)})
		}
		s.source = testutil.Must(newCSRSource(cfg))
		s.store = newFilePollingStore(t, cfg.RootDir, &s.log)
		s.source.dialOptions = options
		test(t, s)
	})
}

func (s *csrSimulation) observedAttempts() []caAttempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.caAttempts)
}

// renew requests one certificate from the CA.
func (s *csrSimulation) renew(ctx context.Context) error {
	_, err := s.source.renew(ctx, s.store)
	return err
}

// TestSourceKeepsWaitingForSlowCA simulates an external signer that waits for
// manual approval. It verifies that the source keeps waiting, logs that it
// does, and sends only one request.
func TestSourceKeepsWaitingForSlowCA(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		s.ca.withLock(func() { s.ca.responseDelay = 70 * time.Second })
		runSourceUntilTestEnds(t, s.source, s.store)
		advanceTime(15*time.Second - time.Millisecond)
		wantLines(t, &s.log)
		advanceTime(time.Millisecond)
		wantLines(t, &s.log, "waiting for the CA to sign the certificate…10m0s")
		advanceTime(55 * time.Second)
		wantError(t, s.store.SecretError(WorkloadSecret), "")
		if n := s.ca.requestCount(); n != 1 {
			t.Errorf("%d requests, want one", n)
		}
		if got := s.observedAttempts(); len(got) != 1 || got[0].latency != 70*time.Second {
			t.Errorf("attempts = %v, want one of 70s", got)
		}
	})
}

// TestUnresponsiveCAIsRetried verifies that a request that the CA has lost is
// retried after ten minutes.
func TestUnresponsiveCAIsRetried(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		s.ca.withLock(func() { s.ca.responseDelay = time.Hour })
		runSourceUntilTestEnds(t, s.source, s.store)
		synctest.Wait()
		s.ca.withLock(func() { s.ca.responseDelay = 0 })
		advanceTime(11 * time.Minute)
		wantError(t, s.store.SecretError(WorkloadSecret), "")
		if got := s.observedAttempts(); len(got) != 2 || got[0].latency != 10*time.Minute {
			t.Errorf("attempts = %v, want two, the first of 10 minutes", got)
		}
	})
}

// A delayRange is the shortest and longest allowed value of a delay with
// jitter.
type delayRange struct{ shortest, longest time.Duration }

func (r delayRange) contains(d time.Duration) bool { return r.shortest <= d && d <= r.longest }

// backoffRange returns the range of a jittered backoff delay, from half the
// given number of seconds to the full number.
func backoffRange(seconds float64) delayRange {
	d := time.Duration(seconds * float64(time.Second))
	return delayRange{d / 2, d}
}

// TestCARetryDelays verifies the delay before the next request for each kind of
// response from the CA.
func TestCARetryDelays(t *testing.T) {
	type step struct {
		wantCode codes.Code
		pause    delayRange
	}
	about := func(ms time.Duration) delayRange {
		return delayRange{ms * 900 * time.Microsecond, ms * 1100 * time.Microsecond}
	}
	// A round ends after one response, or after five if Istio retries the
	// status code.
	rounds := func(code codes.Code, quick bool, seconds ...float64) (steps []step) {
		for _, s := range seconds {
			if quick {
				steps = append(steps, step{code, about(100)}, step{code, about(200)}, step{code, about(400)},
					step{code, about(800)})
			}
			steps = append(steps, step{code, backoffRange(s)})
		}
		return steps
	}
	// 49% to 51% of an hour.
	signed := []step{{codes.OK, delayRange{29*time.Minute + 23*time.Second, 30*time.Minute + 36*time.Second}}}
	for name, steps := range map[string][]step{
		"at half of each life":          slices.Concat(signed, signed),
		"a refused token":               rounds(codes.Unauthenticated, false, 0.5, 1, 2, 4, 8, 16, 30, 30),
		"a CA in trouble":               rounds(codes.Internal, true, 0.5, 1, 2, 4, 8),
		"no CA, and no certificate yet": rounds(codes.Unavailable, true, 0.5, 1, 2, 2, 2, 2, 2, 2),
		"no CA to renew a certificate": slices.Concat(signed,
			rounds(codes.Unavailable, true, 0.5, 1, 2, 4, 8, 16, 30)),
		"a success forgets the failures": slices.Concat(
			rounds(codes.PermissionDenied, false, 0.5, 1, 2), signed, rounds(codes.PermissionDenied, false, 0.5, 1)),
	} {
		t.Run(name, func(t *testing.T) {
			runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
				var all time.Duration
				for _, st := range steps {
					s.ca.withLock(func() { s.ca.nextErrors = append(s.ca.nextErrors, status.Error(st.wantCode, "no")) })
					all += st.pause.longest
				}
				runSourceUntilTestEnds(t, s.source, s.store)
				advanceTime(all)
				got := s.observedAttempts()
				if len(got) <= len(steps) {
					t.Fatalf("%d requests, want more than %d", len(got), len(steps))
				}
				for i, st := range steps {
					pause := got[i+1].endTime.Sub(got[i].endTime)
					if got[i].grpcStatusCode != st.wantCode || !st.pause.contains(pause) {
						t.Errorf("attempt %d = %v with a pause of %v, want %v with %v to %v",
							i, got[i].grpcStatusCode, pause, st.wantCode, st.pause.shortest, st.pause.longest)
					}
				}
			})
		})
	}
}

// TestJitterCoversDelayRange verifies that delays cover their whole range and
// never exceed it, so that proxies that started together do not call the CA
// together.
func TestJitterCoversDelayRange(t *testing.T) {
	now := time.Now()
	renewal := func(ratio, jitter float64, life time.Duration) func() time.Duration {
		c := testutil.Must(newCSRSource(SourceConfig{CSR: CSRConfig{
			Address:           "localhost:15012",
			TrustDomain:       "a",
			Namespace:         "b",
			ServiceAccount:    "c",
			RenewalGraceRatio: ratio,
			GraceJitter:       jitter,
		}}))
		return func() time.Duration { return c.renewalDelay(now, now.Add(life)) }
	}
	const h = time.Hour
	for name, c := range map[string]struct {
		pause func() time.Duration
		delayRange
	}{
		"the first after a failure": {func() time.Duration { return backoffDelay(0, maxBackoff) }, backoffRange(0.5)},
		"after very many failures": {
			func() time.Duration { return backoffDelay(100, maxBackoff) }, backoffRange(30),
		},
		"renewal by default":        {renewal(0, 0, 100*h), delayRange{49 * h, 51 * h}},
		"with a fifth left":         {renewal(0.2, 0.1, 100*h), delayRange{70 * h, 90 * h}},
		"never after the end":       {renewal(0.1, 0.2, 100*h), delayRange{70 * h, 100 * h}},
		"with all of the life left": {renewal(1, 0.1, 100*h), delayRange{500 * time.Millisecond, 10 * h}},
		"of a very short certificate": {
			renewal(0, 0, 100*time.Millisecond), delayRange{500 * time.Millisecond, 500 * time.Millisecond},
		},
	} {
		pauses := make([]time.Duration, 20000)
		for i := range pauses {
			pauses[i] = c.pause()
		}
		// The probability that no sample falls into the first or last 1/200 of
		// the range is below 10^-21.
		edge := (c.longest - c.shortest) / 200
		if least, most := slices.Min(pauses), slices.Max(pauses); !(delayRange{c.shortest,
			c.shortest + edge}).contains(least) || !(delayRange{c.longest - edge, c.longest}).contains(most) {
			t.Errorf("%s: %v to %v, want %v to %v", name, least, most, c.shortest, c.longest)
		}
	}
}

// TestCertificateRequestLogging verifies that the log counts failed requests
// and describes the issued certificate.
func TestCertificateRequestLogging(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		errUnauthenticated := status.Error(codes.Unauthenticated, "who are you")
		s.ca.withLock(func() { s.ca.nextErrors = []error{errUnauthenticated, errUnauthenticated} })
		runSourceUntilTestEnds(t, s.source, s.store)
		advanceTime(time.Minute)
		wantLines(t, &s.log, "failed to get a workload certificate…failures=1…CA localhost:15012: …who are you",
			"failed to get a workload certificate…failures=2",
			fmt.Sprintf("certificate issued…identity=%s serial=%x chain=1", waypointID,
				findSecretStatus(s.store, WorkloadSecret).Chain[0].SerialNumber))
	})
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		s.ca.withLock(func() { s.ca.identityOverride = clientID })
		wantError(t, s.renew(t.Context()), "")
		wantLines(t, &s.log, "a different identity…requested="+waypointID+" issued="+clientID,
			"certificate issued…identity="+clientID)
	})
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		s.source.port = caPlaintextPort
		testutil.Must(s.source.transportCredentials())
		wantLines(t, &s.log, "WARN…connecting to the CA without TLS")
	})
}

// TestCancelStopsCertificateRequests verifies that after its context is
// canceled, the certificate renewal loop sends no more requests to the CA and
// logs nothing. That applies at every point where the loop can be waiting.
func TestCancelStopsCertificateRequests(t *testing.T) {
	for name, prepare := range map[string]func(*fakeCAServer){
		"for an answer":    func(ca *fakeCAServer) { ca.responseDelay = time.Hour },
		"for the next try": func(ca *fakeCAServer) { ca.nextErrors = []error{status.Error(codes.Unavailable, "no")} },
		"for the next round": func(ca *fakeCAServer) {
			ca.nextErrors = []error{status.Error(codes.Unauthenticated, "no")}
		},
		"for the renewal": func(*fakeCAServer) {},
	} {
		t.Run(name, func(t *testing.T) {
			runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
				s.ca.withLock(func() { prepare(s.ca) })
				ctx, cancel := context.WithCancel(t.Context())
				var before string
				time.AfterFunc(time.Millisecond, func() {
					before = s.log.String()
					cancel()
				})
				if err := s.source.Run(ctx, s.store); !errors.Is(err, context.Canceled) {
					t.Errorf("Run() = %v, want context.Canceled", err)
				}
				advanceTime(time.Minute)
				if n := len(s.observedAttempts()); n != 1 {
					t.Errorf("%d requests, want one", n)
				}
				if later := strings.TrimPrefix(s.log.String(), before); later != "" {
					t.Errorf("log after cancellation = %q, want nothing", later)
				}
			})
		})
	}
}

// TestMissingInputsPreventCARequest verifies that the CA is not called if a
// required file or setting is missing or invalid.
func TestMissingInputsPreventCARequest(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*testing.T, *csrSource)
		err     string
	}{
		"no root": {
			func(t *testing.T, c *csrSource) { removeFile(t, c.rootDir, istiodRootFile) },
			"no root certificate to verify the CA",
		},
		"no token": {
			func(t *testing.T, c *csrSource) { removeFile(t, c.rootDir, defaultTokenFile) },
			"Unavailable desc = reading the service account token",
		},
		"an optional token that cannot be read": {
			func(_ *testing.T, c *csrSource) {
				c.TokenOptional = true
				c.tokenPath = c.rootDir
			},
			"reading the service account token"},
		"a named root that is not there": {
			func(_ *testing.T, c *csrSource) { c.RootCAFile = "none.pem" }, "none.pem: no such file",
		},
		"an address that is none": {
			func(_ *testing.T, c *csrSource) { c.Address = "%zz:15012" }, `CA address "%zz:15012"`,
		},
		"a key that cannot be made": {
			func(_ *testing.T, c *csrSource) { c.KeyKind = KeyKind{RSABits: 1024} },
			"generating the workload key: invalid WORKLOAD_RSA_KEY_SIZE",
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
				c.prepare(t, s.source)
				wantError(t, s.renew(t.Context()), c.err)
				if n := s.ca.requestCount(); n != 0 {
					t.Errorf("the CA received %d requests, want 0", n)
				}
			})
		})
	}
}

// TestCustomTokenFile verifies that the token can be read from a file other
// than Istio's default.
func TestCustomTokenFile(t *testing.T) {
	ca, cfg := startCA(t)
	ca.withLock(func() { ca.expectedToken = "another" })
	cfg.CSR.TokenFile = "token"
	writeFile(t, []byte("another"), cfg.RootDir, "token")
	_, err := testutil.Must(newCSRSource(withDiscardLogger(cfg))).renew(t.Context(), NewStore(StoreOptions{}))
	wantError(t, err, "")
}

func TestUnsetCSRMetadataIsOmitted(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		s.source.ClusterID = ""
		s.source.CertSigner = ""
		wantError(t, s.renew(t.Context()), "")
		s.ca.withLock(func() {
			id, md := s.ca.receivedMetadata[0].Get("clusterid"), s.ca.requests[0].GetMetadata()
			if id != nil || md != nil {
				t.Errorf("cluster %q, metadata %v, want neither", id, md)
			}
		})
	})
}

// TestCAResponseWithoutRootsIsRejected verifies that an issued certificate is
// not used unless the response also has usable roots.
func TestCAResponseWithoutRootsIsRejected(t *testing.T) {
	for _, roots := range []string{"rubbish", ""} {
		runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
			s.ca.withLock(func() { s.ca.rootsOverride = &roots })
			wantError(t, s.renew(t.Context()), "invalid response from the CA: root: ")
			if s.store.Ready(WorkloadSecret) {
				t.Errorf("the certificate is in use with the roots %q, want it rejected", roots)
			}
		})
	}
}

// TestCAResponseNewlinesAreNormalized verifies that the PEM elements of a CA
// response are joined correctly with or without trailing newlines.
func TestCAResponseNewlinesAreNormalized(t *testing.T) {
	got := testutil.Must(parseCAResponse([]string{"leaf", "first\n\n", "second\n", "root"}))
	if string(got.chainPEM) != "leaf\nfirst\nsecond\n" || string(got.rootBundlePEM) != "root" {
		t.Errorf("parseCAResponse() = chain %q, root %q, want one newline after each chain entry and the root unchanged",
			got.chainPEM, got.rootBundlePEM)
	}
}

// TestOutputCertsWritesIssuedFiles verifies that OUTPUT_CERTS receives the
// issued certificate. The files are only a copy for other processes, so the
// certificate is used even if they cannot be written.
func TestOutputCertsWritesIssuedFiles(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		s.source.outputDir = filepath.Join(s.source.rootDir, "out")
		wantError(t, s.renew(t.Context()), "")
		wantLines(t, &s.log, "certificate issued")
		read := func(name string) []byte { return testutil.Must(os.ReadFile(filepath.Join(s.source.outputDir, name))) }
		pair, _, err := parseKeyPair(read(certChainFile), read(keyFile))
		wantError(t, err, "")
		if pair.Leaf.SerialNumber.String() != workloadCertSerialNumber(s.store) ||
			string(read(rootCertFile)) != string(s.ca.ca.pem) {
			t.Error("the output files differ from the certificate and root in use")
		}

		s.source.outputDir = filepath.Join(s.source.rootDir, defaultTokenFile)
		wantError(t, s.renew(t.Context()), "")
		wantLines(t, &s.log, "failed to write certificates to OUTPUT_CERTS", "certificate issued")
	})
}

// TestRSAKeySizeLimits verifies that only the RSA key sizes that peers accept
// are allowed.
func TestRSAKeySizeLimits(t *testing.T) {
	for kind, want := range map[KeyKind]string{
		{RSABits: 2047}: "invalid WORKLOAD_RSA_KEY_SIZE 2047", {RSABits: 2048}: "", {RSABits: 8192}: "",
		{RSABits: 8193}: "invalid WORKLOAD_RSA_KEY_SIZE 8193", {ECDSA: true, RSABits: 1024}: "",
	} {
		_, err := kind.validatedRSABits()
		wantError(t, err, want)
	}
}
