package conformance

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	securityv1 "istio.io/api/security/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

const cartIdentity = "spiffe://cluster.local/ns/shop/sa/cart"

// checkCertificate verifies that issuer returns a client certificate for cart that
// its own roots accept.
func checkCertificate(t *testing.T, issuer CertIssuer) tls.Certificate {
	t.Helper()
	cert, err := issuer.Issue(cartIdentity)
	testutil.NoError(t, err)
	chain := testutil.Must(x509.ParseCertificates(bytes.Join(cert.Certificate, nil)))
	options := x509.VerifyOptions{
		Roots:         issuer.RootCertPool(),
		Intermediates: x509.NewCertPool(),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		CurrentTime:   time.Now().Add(30 * time.Minute), // a long run
	}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	leaf := chain[0]
	_, err = leaf.Verify(options)
	testutil.NoError(t, err)
	if got := leaf.URIs[0].String(); got != cartIdentity {
		t.Errorf("the certificate is for %s, want %s", got, cartIdentity)
	}
	if !cert.PrivateKey.(*ecdsa.PrivateKey).PublicKey.Equal(leaf.PublicKey) {
		t.Error("the certificate is for another key")
	}
	return cert
}

func TestFileIssuer(t *testing.T) {
	ca := testpki.NewCA("mesh")
	cert, key := filepath.Join(t.TempDir(), "cert.pem"), filepath.Join(t.TempDir(), "key.pem")
	testutil.WriteFile(t, cert, string(ca.PEM()))
	if _, err := LoadFileIssuer(cert, key); err == nil {
		t.Error("the issuer was loaded without its key")
	}
	testutil.WriteFile(t, key, string(ca.KeyPEM()))
	checkCertificate(t, testutil.Must(LoadFileIssuer(cert, key)))
}

// A fakeIstiod signs requests from shop/cart with an intermediate CA.
type fakeIstiod struct {
	securityv1.UnimplementedIstioCertificateServiceServer
	root *testpki.Certificate
}

func (s *fakeIstiod) CreateCertificate(
	ctx context.Context, request *securityv1.IstioCertificateRequest,
) (*securityv1.IstioCertificateResponse, error) {
	tokens := metadata.ValueFromIncomingContext(ctx, "authorization")
	if slices.Contains(tokens, "Bearer shop/only-root") {
		return &securityv1.IstioCertificateResponse{CertChain: []string{string(s.root.PEM())}}, nil
	}
	if !slices.Contains(tokens, "Bearer shop/cart") {
		return nil, errors.New("invalid token")
	}
	block, _ := pem.Decode([]byte(request.GetCsr()))
	csr := testutil.Must(x509.ParseCertificateRequest(block.Bytes))
	template := testpki.WorkloadTemplate(csr.URIs[0].String())
	template.NotAfter = time.Now().Add(time.Duration(request.GetValidityDuration()) * time.Second)
	intermediate := s.root.Issue(testpki.CATemplate("intermediate"))
	leaf := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: intermediate.Sign(template, csr.PublicKey).Raw})
	chain := []string{string(leaf) + string(intermediate.PEM()), string(s.root.PEM())}
	return &securityv1.IstioCertificateResponse{CertChain: chain}, nil
}

func TestIstiodIssuer(t *testing.T) {
	root := testpki.NewCA("mesh")
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(root.ServerConfig())))
	securityv1.RegisterIstioCertificateServiceServer(server, &fakeIstiod{root: root})
	listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	issuer := &IstiodIssuer{
		Address:      listener.Addr().String(),
		ServerName:   "localhost",
		RootCertsPEM: root.PEM(),
		CreateToken: func(namespace, account string) (string, error) {
			if account == "forbidden" {
				return "", errors.New("forbidden")
			}
			return namespace + "/" + account, nil
		},
	}
	if cert := checkCertificate(t, issuer); len(cert.Certificate) != 2 {
		t.Errorf("the chain has %d certificates, want the leaf and the intermediate", len(cert.Certificate))
	}
	for identity, wantUnavailable := range map[string]bool{
		"spiffe://cluster.local/ns/shop/sa/forbidden": true,
		"spiffe://cluster.local/other":                true,
		"spiffe://cluster.local/ns/shop/sa/unknown":   false,
		"spiffe://cluster.local/ns/shop/sa/only-root": false,
	} {
		_, err := issuer.Issue(identity)
		if err == nil || errors.Is(err, ErrIdentityUnavailable) != wantUnavailable {
			t.Errorf("%s: got %v, want an error that is ErrIdentityUnavailable: %t", identity, err, wantUnavailable)
		}
	}
}
