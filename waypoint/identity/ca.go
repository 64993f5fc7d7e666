package identity

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"
	securityv1 "istio.io/api/security/v1alpha1"
)

const (
	// caTries and caBackoff are Istio's: five attempts, from 100 ms doubling with 10 % jitter.
	caMaxAttempts    = 5
	caInitialBackoff = 100 * time.Millisecond
	caJitter         = 0.1
	// caTimeout bounds one attempt. istiod answers in milliseconds, but an external signer may wait for somebody to approve a
	// CertificateSigningRequest. Istio's agent waits without a limit. A CA whose host has gone is noticed earlier, by TCP's keepalive;
	// this limit is for one that has forgotten the request.
	caTimeout = 10 * time.Minute
	// caSlow is when the log says that the CA is still waited for.
	caSlowLogDelay = 15 * time.Second
	// plaintextPort is istiod's port without TLS; only an explicit CA_ADDR leads there.
	caPlaintextPort = "15010"
)

// retriable are the codes on which Istio's CA client tries again at once. Others, a refused token for
// one, wait for the slower outer loop.
var retriableCodes = []codes.Code{
	codes.Canceled, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Aborted, codes.Internal, codes.Unavailable,
}

// issued is what the CA returned.
type issuedCerts struct {
	chain, root []byte // PEM
}

// sign sends one certificate request, with quick retries. Each call dials anew: renewals are hours
// apart, istiod closes idle connections, and so the root file and the token are read when they are used.
func (c *csrSource) requestCertificate(ctx context.Context, csr []byte) (*issuedCerts, error) {
	creds, err := c.transportCredentials()
	if err != nil {
		return nil, err
	}
	conn, err := grpc.NewClient("passthrough:///"+c.Address,
		append([]grpc.DialOption{grpc.WithTransportCredentials(creds)}, c.dialOptions...)...)
	if err != nil {
		return nil, fmt.Errorf("CA address %q: %w", c.Address, err)
	}
	defer func() { _ = conn.Close() }() // nothing is lost by a failing close
	client := securityv1.NewIstioCertificateServiceClient(conn)
	req := &securityv1.IstioCertificateRequest{Csr: string(csr), ValidityDuration: int64(c.TTL / time.Second)}
	if c.CertSigner != "" {
		req.Metadata = &structpb.Struct{
			Fields: map[string]*structpb.Value{"CertSigner": structpb.NewStringValue(c.CertSigner)},
		}
	}
	for try := 1; ; try++ {
		resp, err := c.callCA(ctx, client, req)
		if err == nil {
			return parseCAResponse(resp.GetCertChain())
		}
		if try == caMaxAttempts || !slices.Contains(retriableCodes, status.Code(err)) || ctx.Err() != nil {
			return nil, fmt.Errorf("CA %s: %w", c.Address, err)
		}
		if err := sleepContext(ctx, addJitter(caInitialBackoff<<(try-1), caJitter)); err != nil {
			return nil, err
		}
	}
}

func (c *csrSource) callCA(
	ctx context.Context, client securityv1.IstioCertificateServiceClient, req *securityv1.IstioCertificateRequest,
) (*securityv1.IstioCertificateResponse, error) {
	md := metadata.New(c.Headers)
	if c.ClusterID != "" {
		md.Set("clusterid", c.ClusterID)
	}
	token, err := os.ReadFile(c.tokenPath)
	if c.TokenOptional && errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		// The kubelet writes the token; until it has, this is no reason to give up. Unavailable retries.
		return nil, status.Errorf(codes.Unavailable, "reading the service account token: %v", err)
	}
	if t := strings.TrimSpace(string(token)); t != "" {
		md.Set("authorization", "Bearer "+t)
	}
	ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(ctx, md), caTimeout)
	defer cancel()
	start := time.Now()
	slow := time.AfterFunc(caSlowLogDelay, func() {
		c.log.Info("waiting for the CA to sign the certificate", "address", c.Address, "at most", caTimeout)
	})
	defer slow.Stop()
	resp, err := client.CreateCertificate(ctx, req)
	if c.OnRequestDone != nil {
		c.OnRequestDone(time.Since(start), err)
	}
	return resp, err
}

// splitChain reads the CA's answer: leaf, intermediates…, and as the last element the root bundle.
func parseCAResponse(chain []string) (*issuedCerts, error) {
	if len(chain) < 2 {
		return nil, fmt.Errorf(
			"the CA's response has %d certificate(s); expected the certificate chain followed by the root", len(chain))
	}
	return &issuedCerts{chain: joinPEM(chain[:len(chain)-1]), root: []byte(chain[len(chain)-1])}, nil
}

// transport returns TLS towards the CA, verified against the root file, or plaintext on port 15010.
func (c *csrSource) transportCredentials() (credentials.TransportCredentials, error) {
	if c.port == caPlaintextPort {
		c.log.Warn("connecting to the CA without TLS, which exposes the service account token; use port 15012",
			"address", c.Address)
		return insecure.NewCredentials(), nil
	}
	cfg := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: cmp.Or(c.ServerName, c.host)}
	if c.RootCA != systemRootsValue {
		path, err := c.caRootFile()
		if err != nil {
			return nil, err
		}
		pem, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("root certificate of the CA: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("root certificate of the CA: %s: %w", path, errNoCertificates)
		}
	}
	return credentials.NewTLS(cfg), nil
}

// rootFile picks the root to verify the CA with: CA_ROOT_CA, else the mounted ./var/run/secrets/istio/root-cert.pem. A root in
// ./etc/certs is for istiod's xDS and for peers, as in Istio's agent: who mounts certificates there has another CA.
func (c *csrSource) caRootFile() (string, error) {
	if c.RootCA != "" {
		return resolvePath(c.rootDir, c.RootCA), nil
	}
	path := resolvePath(c.rootDir, istiodRootFile)
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("no root certificate to verify the CA: %s does not exist; mount the ConfigMap "+
			"istio-ca-root-cert or set CA_ROOT_CA", path)
	}
	return path, nil
}

func sleepContext(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// jitter spreads d by ± the given part.
func addJitter(d time.Duration, fraction float64) time.Duration {
	return time.Duration(float64(d) * (1 +
		fraction*(2*rand.Float64()-1))) //nolint:gosec // spreading load, not a secret
}

// backoffMax bounds the pause between attempts to renew. It is Envoy's when it reconnects to its SDS server. A pod without any certificate serves
// nobody, and where nobody listens no CA can be overwhelmed: backoffWaiting lets it be ready within three seconds of the CA's return.
const (
	maxBackoff        = 30 * time.Second
	maxStartupBackoff = 2 * time.Second
)

// backoff is the pause before outer attempt n (from 0): 500 ms doubling to most, each jittered down to half. A mesh's worth of proxies
// must not return to a restarted istiod at one instant.
func backoffDelay(n int, limit time.Duration) time.Duration {
	const base = 500 * time.Millisecond
	return addJitter(min(limit, base<<min(n, 6))*3/4, 1.0/3)
}
