package testmesh

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	securityv1 "istio.io/api/security/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// Serve runs Istio's certificate service on l until l is closed. Unlike istiod,
// it signs every request without checking a token. It exists because a real
// ztunnel cannot obtain its certificates in any other way.
func (ca *CA) Serve(l net.Listener) error {
	template := ca.certificateTemplate(0)
	template.DNSNames = []string{"istiod.istio-system.svc"}
	cert := ca.root.Issue(template).TLS()
	s := grpc.NewServer(grpc.Creds(credentials.NewServerTLSFromCert(&cert)))
	securityv1.RegisterIstioCertificateServiceServer(s, certificateService{ca: ca})
	err := s.Serve(l)
	if errors.Is(err, net.ErrClosed) {
		err = nil
	}
	return err
}

type certificateService struct {
	securityv1.UnimplementedIstioCertificateServiceServer
	ca *CA
}

func (c certificateService) CreateCertificate(
	_ context.Context, r *securityv1.IstioCertificateRequest,
) (*securityv1.IstioCertificateResponse, error) {
	block, _ := pem.Decode([]byte(r.GetCsr()))
	if block == nil {
		return nil, errors.New("the certificate request is not PEM-encoded")
	}
	request, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		return nil, err
	}
	template := c.ca.certificateTemplate(time.Duration(r.GetValidityDuration())*time.Second, request.URIs...)
	leaf := testpki.Certificate{Leaf: c.ca.root.Sign(template, request.PublicKey)}
	return &securityv1.IstioCertificateResponse{CertChain: []string{string(leaf.PEM()), string(c.ca.RootPEM)}}, nil
}

// certificateTemplate returns the template of a workload certificate with the
// given lifetime. If lifetime is 0 or too long, the certificate expires with
// the CA.
func (ca *CA) certificateTemplate(lifetime time.Duration, uris ...*url.URL) x509.Certificate {
	template := testpki.WorkloadTemplate()
	template.URIs = uris
	// Unlike a random serial number, this one always has the 16 hex digits that
	// access log fixtures expect.
	template.SerialNumber = big.NewInt(time.Now().UnixNano())
	template.NotBefore = ca.root.Leaf.NotBefore
	template.NotAfter = ca.root.Leaf.NotAfter
	if now := time.Now(); lifetime > 0 && now.Add(lifetime).Before(template.NotAfter) {
		// istiod backdates certificates by two minutes to allow for clock skew.
		template.NotBefore = now.Add(-2 * time.Minute)
		template.NotAfter = now.Add(lifetime)
	}
	return template
}
