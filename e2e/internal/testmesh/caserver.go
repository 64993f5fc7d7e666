package testmesh

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	securityv1 "istio.io/api/security/v1alpha1"
)

// Serve signs certificates for everybody who asks, as istiod does for those whose token it has checked, until l is closed. A real ztunnel gets
// its own in no other way.
func (ca *CA) Serve(l net.Listener) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	der, err := ca.sign(&x509.Certificate{DNSNames: []string{"istiod.istio-system.svc"}}, &key.PublicKey, 0)
	if err != nil {
		return err
	}
	s := grpc.NewServer(grpc.Creds(credentials.NewServerTLSFromCert(&tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key})))
	securityv1.RegisterIstioCertificateServiceServer(s, certificates{ca: ca})
	err = s.Serve(l)
	if errors.Is(err, net.ErrClosed) {
		err = nil
	}
	return err
}

type certificates struct {
	securityv1.UnimplementedIstioCertificateServiceServer
	ca *CA
}

func (c certificates) CreateCertificate(_ context.Context, r *securityv1.IstioCertificateRequest) (*securityv1.IstioCertificateResponse, error) {
	block, _ := pem.Decode([]byte(r.GetCsr()))
	if block == nil {
		return nil, errors.New("the request is no PEM")
	}
	request, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil {
		return nil, err
	}
	der, err := c.ca.sign(&x509.Certificate{URIs: request.URIs}, request.PublicKey, time.Duration(r.GetValidityDuration())*time.Second)
	if err != nil {
		return nil, err
	}
	return &securityv1.IstioCertificateResponse{CertChain: []string{string(pemBlock("CERTIFICATE", der)), string(c.ca.RootPEM)}}, nil
}

// sign makes a certificate with the names of a template that is good for so long; 0, and at most: as long as the CA's own.
func (ca *CA) sign(names *x509.Certificate, key any, life time.Duration) ([]byte, error) {
	begin, end := ca.cert.NotBefore, ca.cert.NotAfter
	if now := time.Now(); life > 0 && now.Add(life).Before(end) {
		begin, end = now.Add(-2*time.Minute), now.Add(life) // istiod allows for clocks that differ
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 64))
	if err != nil {
		return nil, err
	}
	return x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: serial, URIs: names.URIs, DNSNames: names.DNSNames, NotBefore: begin, NotAfter: end,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, ca.cert, key, ca.key)
}
