package jwtauthn

import (
	"crypto/rsa"
	"crypto/sha256"
	"fmt"
	"strings"
)

// istiod fetches the keys of a RequestAuthentication itself, unless PILOT_JWT_ENABLE_REMOTE_JWKS says otherwise. While it cannot, it sends a key
// that nobody can sign with, so that every token is refused. What a client then hears is that its token is bad, and so would the log.

const (
	// unfetchedPrefix stands before the URL of the server in the modulus that older releases make.
	placeholderModulusPrefix = "Error-IstiodFailedToFetchJwksUri-"
	// discardedKey is the SHA-256 of the modulus that newer releases have, whatever the URL.
	placeholderModulusSHA256 = "3c5f887477dbf6f8165020e29d91462cf706a7c7b978c1bbfa2ad7af5d0cf43b"
)

// unfetched says why there are no keys, and from where if istiod says so, when the set is istiod's in place of those that it could not fetch; "": it is not.
func (s *keySet) placeholderReason() string {
	k, isRSA := s.keys[0].material.(*rsa.PublicKey)
	if !isRSA {
		return ""
	}
	modulus := k.N.Bytes()
	switch server, old := strings.CutPrefix(string(modulus), placeholderModulusPrefix); {
	case old && server != "":
		return "istiod could not fetch the JWKS from " + server
	case old || fmt.Sprintf("%x", sha256.Sum256(modulus)) == placeholderModulusSHA256:
		return "istiod could not fetch the JWKS"
	}
	return ""
}
