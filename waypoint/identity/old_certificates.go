package identity

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
)

// allowNegativeSerials makes crypto/x509 parse certificates with a negative
// serial number, as Envoy does. Some appliances and old CAs issue them, and the
// sign has no effect on security.
//
// crypto/tls parses a server's certificate before any callback runs, so only
// GODEBUG can change this. A //go:debug line would not reach the programs that
// users build with their own filters. An operator's own value is kept.
func allowNegativeSerials() {
	const name = "x509negativeserial="
	if settings := os.Getenv("GODEBUG"); !strings.Contains(settings, name) {
		// Setenv fails only for an invalid name or value.
		_ = os.Setenv("GODEBUG", strings.TrimPrefix(settings+","+name+"1", ","))
	}
}

// explainSHA1 replaces err, the result of verifying chain, if the likely cause
// is a SHA-1 signature. crypto/x509 reports that as an unknown authority, which
// would send the reader looking for a missing root.
func explainSHA1(chain []*x509.Certificate, err error) error {
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); !ok {
		return err
	}
	for _, c := range chain {
		if bytes.Equal(c.RawIssuer, c.RawSubject) {
			continue // a root's own signature is not checked
		}
		if a := c.SignatureAlgorithm; a == x509.SHA1WithRSA || a == x509.ECDSAWithSHA1 {
			return fmt.Errorf("%q is signed with SHA-1, which can be forged; reissue it with SHA-256", c.Subject)
		}
	}
	return err
}
