package main

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"slices"
)

// compromisedRoots lists the common names of root certificates that the image
// never trusts, even if the build machine does. In October 2026, the private
// keys of several eMudhra intermediates under these roots were compromised.
// Envoy has removed the roots from its built-in bundle.
var compromisedRoots = []string{"AAA Certificate Services", "emSign ECC Root CA - G3"}

// removeCompromisedRoots returns the PEM bundle without the [compromisedRoots],
// and the names of the roots that it removed. A bundle that contains none of
// them is returned unchanged.
func removeCompromisedRoots(bundle []byte) (kept []byte, removed []string) {
	var out bytes.Buffer
	for rest := bundle; ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		// A certificate that does not parse can stay, because the waypoint
		// cannot use it as a root either.
		c, err := x509.ParseCertificate(block.Bytes)
		if err == nil && slices.Contains(compromisedRoots, c.Subject.CommonName) {
			removed = append(removed, c.Subject.CommonName)
			continue
		}
		_ = pem.Encode(&out, block) // writing to a buffer cannot fail
	}
	if len(removed) == 0 {
		return bundle, nil
	}
	return out.Bytes(), removed
}
