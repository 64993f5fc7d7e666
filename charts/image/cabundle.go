package main

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"slices"
)

// compromised are roots that no image trusts, whatever the machine that builds it does: in October 2026 the private keys of several eMudhra
// intermediates below them were compromised. Envoy has taken them out of the bundle that it builds in.
var compromisedRoots = []string{"AAA Certificate Services", "emSign ECC Root CA - G3"}

// withoutCompromised leaves those roots out of a bundle, and names them. A bundle without any stays as it is.
func removeCompromisedRoots(bundle []byte) (kept []byte, removed []string) {
	var out bytes.Buffer
	for rest := bundle; ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		// What cannot be parsed is no root for the waypoint, either.
		if c, err := x509.ParseCertificate(block.Bytes); err == nil &&
			slices.Contains(compromisedRoots, c.Subject.CommonName) {
			removed = append(removed, c.Subject.CommonName)
			continue
		}
		_ = pem.Encode(&out, block) // a buffer takes everything
	}
	if len(removed) == 0 {
		return bundle, nil
	}
	return out.Bytes(), removed
}
