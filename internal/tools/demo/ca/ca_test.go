package ca

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"net/url"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	securityv1 "istio.io/api/security/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	waypointIdentity = "spiffe://cluster.local/ns/default/sa/waypoint"
	otherIdentity    = "spiffe://cluster.local/ns/other/sa/admin"
)

func newCSRRequest(t *testing.T, identity string) *securityv1.IstioCertificateRequest {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	testutil.NoError(t, err)
	u, err := url.Parse(identity)
	testutil.NoError(t, err)
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{URIs: []*url.URL{u}}, key)
	testutil.NoError(t, err)
	return &securityv1.IstioCertificateRequest{
		Csr:              string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})),
		ValidityDuration: 3600,
	}
}

func withToken(token string) context.Context {
	return metadata.NewIncomingContext(context.Background(), metadata.Pairs("authorization", "Bearer "+token))
}

// TestCertificateIdentityComesFromToken verifies that the token, not the CSR,
// determines the certificate's identity.
func TestCertificateIdentityComesFromToken(t *testing.T) {
	c, err := New()
	testutil.NoError(t, err)
	resp, err := c.CreateCertificate(withToken(c.NewToken(waypointIdentity)), newCSRRequest(t, otherIdentity))
	testutil.NoError(t, err)
	if len(resp.GetCertChain()) != 2 || resp.GetCertChain()[1] != string(c.RootPEM()) {
		t.Fatalf("the chain has %d certificates, want the leaf and the root", len(resp.GetCertChain()))
	}
	block, _ := pem.Decode([]byte(resp.GetCertChain()[0]))
	leaf, err := x509.ParseCertificate(block.Bytes)
	testutil.NoError(t, err)
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != waypointIdentity {
		t.Errorf("issued to %v, want %s", leaf.URIs, waypointIdentity)
	}
	if left := time.Until(leaf.NotAfter); left > time.Hour || left < 59*time.Minute {
		t.Errorf("the certificate is valid for %s, want 1h", left)
	}
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: c.RootCertPool(),
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
		t.Error(err)
	}
}

func TestCreateCertificateRejectsBadRequests(t *testing.T) {
	c, err := New()
	testutil.NoError(t, err)
	good := newCSRRequest(t, waypointIdentity)
	if _, err := c.CreateCertificate(context.Background(), good); status.Code(err) != codes.Unauthenticated {
		t.Errorf("CreateCertificate() without a token = %v, want Unauthenticated", err)
	}
	if _, err := c.CreateCertificate(withToken("made up"), good); status.Code(err) != codes.Unauthenticated {
		t.Errorf("CreateCertificate() with an unknown token = %v, want Unauthenticated", err)
	}
	block, _ := pem.Decode([]byte(good.GetCsr()))
	block.Bytes[len(block.Bytes)-1] ^= 1 // corrupt the signature
	bad := &securityv1.IstioCertificateRequest{Csr: string(pem.EncodeToMemory(block))}
	_, err = c.CreateCertificate(withToken(c.NewToken(waypointIdentity)), bad)
	if status.Code(err) != codes.InvalidArgument {
		t.Errorf("a key that the sender does not have: %v", err)
	}
}
