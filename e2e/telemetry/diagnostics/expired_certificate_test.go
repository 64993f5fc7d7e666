package diagnostics

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// newExpiredCert returns a self-signed certificate that expired an hour ago,
// and the path of a PEM file with it for use as a trust root.
func newExpiredCert(t *testing.T) (tls.Certificate, string) {
	t.Helper()
	c := testpki.SelfSigned(x509.Certificate{
		Subject:               pkix.Name{CommonName: "forgotten"},
		DNSNames:              []string{"api.forgotten.org"},
		NotBefore:             time.Now().Add(-48 * time.Hour),
		NotAfter:              time.Now().Add(-time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
	})
	path := filepath.Join(t.TempDir(), "expired.pem")
	testutil.NoError(t, os.WriteFile(path, c.PEM(), 0o600))
	return c.TLS(), path
}
