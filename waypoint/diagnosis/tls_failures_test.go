package diagnosis

import (
	"crypto/tls"
	"net"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// TestUnparsableCertificateIsACertificateError verifies that the diagnosis does
// not doubt that the port serves TLS if only the certificate is at fault.
func TestUnparsableCertificateIsACertificateError(t *testing.T) {
	cert := testpki.NewCA("server").TLS()
	cert.Certificate = [][]byte{[]byte("not DER")}
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{cert}})
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }()
	go func() {
		if c, err := l.Accept(); err == nil {
			_ = c.(*tls.Conn).Handshake() // the client rejects the certificate
			_ = c.Close()
		}
	}()
	c, err := net.Dial("tcp", l.Addr().String())
	testutil.NoError(t, err)
	defer func() { _ = c.Close() }()

	err = tls.Client(c, &tls.Config{InsecureSkipVerify: true}).Handshake()
	if got := classifyTLSError(err); got != failures.TLSCertificate {
		t.Errorf("classifyTLSError(%v) = %v, want %v", err, got, failures.TLSCertificate)
	}
}
