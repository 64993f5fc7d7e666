package reference

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

const (
	rootCertFile   = "root.pem"
	serverCertFile = "server.pem"
	serverKeyFile  = "server.key"
)

// A certAuthority issues the certificates of the TLS listener and its clients.
type certAuthority struct {
	root *testpki.Certificate
}

func newCertAuthority() *certAuthority {
	return &certAuthority{root: testpki.NewCA("differential root")}
}

// issueClientCert issues a certificate from which Envoy derives the peer
// identity p. The subject must have the form "CN=…" or "CN=…,O=…".
func (a *certAuthority) issueClientCert(p *authz.Peer) (tls.Certificate, error) {
	var t x509.Certificate
	t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	t.DNSNames = p.DNSSANs
	for _, san := range p.URISANs {
		u, err := url.Parse(san)
		if err != nil {
			return tls.Certificate{}, err
		}
		t.URIs = append(t.URIs, u)
	}
	for part := range strings.SplitSeq(p.Subject, ",") {
		switch kind, value, _ := strings.Cut(part, "="); kind {
		case "CN":
			t.Subject.CommonName = value
		case "O":
			t.Subject.Organization = []string{value}
		}
	}
	return a.root.Issue(t).TLS(), nil
}

// writeServerFiles writes the root certificate and a new server certificate and
// key to dir, for Envoy to read.
func (a *certAuthority) writeServerFiles(dir string) error {
	server := a.root.Issue(x509.Certificate{
		DNSNames: []string{"reference"},
		Subject:  pkix.Name{CommonName: "reference"},
	})
	for name, data := range map[string][]byte{
		rootCertFile:   a.root.PEM(),
		serverCertFile: server.PEM(),
		serverKeyFile:  server.KeyPEM(),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			return err
		}
	}
	return nil
}
