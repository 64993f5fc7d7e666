package problems

import (
	"crypto/x509"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/identity"
)

func TestHandshakeHintNamesWhatToRestart(t *testing.T) {
	validUntil := func(d time.Duration) error {
		cert := &x509.Certificate{NotAfter: time.Now().Add(d)}
		return &identity.VerifyError{Err: x509.CertificateInvalidError{Cert: cert, Reason: x509.Expired}}
	}
	for name, c := range map[string]struct {
		err  error
		want string
	}{
		"client expired":       {validUntil(-time.Hour), "Restart the ztunnel on the client's node"},
		"client not yet valid": {validUntil(time.Hour), "same root certificate"},
		"waypoint expired":     {errors.New("remote error: tls: expired certificate"), "restart this pod"},
		"another root":         {errors.New("remote error: tls: error decrypting message"), "same root certificate"},
		"another alert":        {errors.New("remote error: tls: protocol version not supported"), ""},
	} {
		h := &HandshakeMonitor{}
		h.RecordFailure(&net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}, c.err)
		hint := ""
		for _, p := range h.Problems() {
			hint += p.Hint
		}
		if !strings.Contains(hint, c.want) || (hint == "") != (c.want == "") {
			t.Errorf("%s: hint = %q, want %q in it", name, hint, c.want)
		}
	}
}
