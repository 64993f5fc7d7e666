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
	// caMaxAttempts, caInitialBackoff and caBackoffJitterFraction match Istio's
	// CA client. It makes five attempts, with a delay that starts at 100 ms and
	// doubles, with 10% jitter.
	caMaxAttempts           = 5
	caInitialBackoff        = 100 * time.Millisecond
	caBackoffJitterFraction = 0.1
	// caTimeout limits one call to the CA. istiod responds within milliseconds,
	// but an external signer may wait for manual approval of a
	// CertificateSigningRequest. Istio's agent waits without a limit. TCP
	// keepalive detects an unreachable CA sooner, so this timeout only covers a
	// CA that has lost the request.
	caTimeout = 10 * time.Minute
	// caSlowRequestLogThreshold is how long a call to the CA may take before
	// the proxy logs that it is still waiting.
	caSlowRequestLogThreshold = 15 * time.Second
	// caPlaintextPort is the port on which istiod serves without TLS. It is
	// used only if CA_ADDR specifies it.
	caPlaintextPort = "15010"
)

// retriableCodes are the gRPC status codes that Istio's CA client retries
// quickly. Other errors, such as a rejected token, are retried by the slower
// loop in [csrSource.Run].
var retriableCodes = []codes.Code{
	codes.Canceled, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Aborted, codes.Internal, codes.Unavailable,
}

// issuedCerts holds the certificate chain and the root bundle that the CA
// returned.
type issuedCerts struct {
	chainPEM, rootBundlePEM []byte
}

// requestCertificate sends csr to the CA and returns the issued certificates.
// It retries transient errors with short delays.
//
// Each call opens a new connection, because renewals are hours apart and istiod
// closes idle connections. The root file and the token are therefore read each
// time they are used.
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
	defer func() { _ = conn.Close() }() // a close error is harmless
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
		if err := sleepContext(ctx, addJitter(caInitialBackoff<<(try-1), caBackoffJitterFraction)); err != nil {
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
		// The kubelet may not have written the token yet. Return Unavailable so
		// that the call is retried.
		return nil, status.Errorf(codes.Unavailable, "reading the service account token: %v", err)
	}
	if t := strings.TrimSpace(string(token)); t != "" {
		md.Set("authorization", "Bearer "+t)
	}
	ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(ctx, md), caTimeout)
	defer cancel()
	start := time.Now()
	slow := time.AfterFunc(caSlowRequestLogThreshold, func() {
		c.log.Info("waiting for the CA to sign the certificate", "address", c.Address, "at most", caTimeout)
	})
	defer slow.Stop()
	resp, err := client.CreateCertificate(ctx, req)
	if c.OnRequestDone != nil {
		c.OnRequestDone(time.Since(start), err)
	}
	return resp, err
}

// parseCAResponse splits the PEM elements of a CA response into the certificate
// chain and the root bundle. The response holds the leaf, any intermediates
// and, as its last element, the root bundle.
func parseCAResponse(chain []string) (*issuedCerts, error) {
	if len(chain) < 2 {
		return nil, fmt.Errorf(
			"the CA's response has %d certificate(s); expected the certificate chain followed by the root", len(chain))
	}
	return &issuedCerts{chainPEM: joinPEM(chain[:len(chain)-1]), rootBundlePEM: []byte(chain[len(chain)-1])}, nil
}

// transportCredentials returns the credentials for connecting to the CA. They
// use TLS, verified against the root file or the system roots. On port 15010,
// the connection is plaintext.
func (c *csrSource) transportCredentials() (credentials.TransportCredentials, error) {
	if c.port == caPlaintextPort {
		c.log.Warn("connecting to the CA without TLS, which exposes the service account token; use port 15012",
			"address", c.Address)
		return insecure.NewCredentials(), nil
	}
	cfg := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: cmp.Or(c.ServerName, c.host)}
	if c.RootCAFile != systemRootsKeyword {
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

// caRootFile returns the path of the root certificate for verifying the TLS
// connection to the CA. The path is the value of CA_ROOT_CA, or
// ./var/run/secrets/istio/root-cert.pem by default.
//
// The root in ./etc/certs is never used here, because certificates mounted
// there come from a different CA. As in Istio's agent, that root is used only
// for istiod's xDS server and for mesh peers.
func (c *csrSource) caRootFile() (string, error) {
	if c.RootCAFile != "" {
		return resolvePath(c.rootDir, c.RootCAFile), nil
	}
	path := resolvePath(c.rootDir, istiodRootFile)
	if _, err := os.Stat(path); err != nil {
		return "", fmt.Errorf("no root certificate to verify the CA: %s does not exist; mount the ConfigMap istio-ca-root-cert or set CA_ROOT_CA", path)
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

// addJitter returns d increased or decreased at random by up to the given
// fraction of d.
func addJitter(d time.Duration, fraction float64) time.Duration {
	return time.Duration(float64(d) * (1 +
		fraction*(2*rand.Float64()-1))) // need not be cryptographically random
}

// maxBackoff limits the delay between attempts to renew a certificate. It
// matches Envoy's limit for reconnecting to its SDS server.
//
// maxStartupBackoff replaces maxBackoff while the CA is unreachable and the pod
// has no certificate yet. It is shorter because such a pod serves no traffic,
// and an unreachable CA cannot be overloaded. It lets the pod become ready
// within three seconds of the CA's return.
const (
	maxBackoff        = 30 * time.Second
	maxStartupBackoff = 2 * time.Second
)

// backoffDelay returns the delay before retry n, counted from 0. The delay
// starts at 500 ms and doubles up to limit, and jitter then reduces it by up to
// half. The jitter keeps all proxies of a mesh from reconnecting to a restarted
// istiod at the same instant.
func backoffDelay(n int, limit time.Duration) time.Duration {
	const base = 500 * time.Millisecond
	return addJitter(min(limit, base<<min(n, 6))*3/4, 1.0/3)
}
