package jwtverify

import (
	"crypto/rsa"
	"crypto/sha256"
	"fmt"
	"strings"
)

// istiod fetches the keys of a RequestAuthentication itself, unless
// PILOT_JWT_ENABLE_REMOTE_JWKS is enabled. While the fetch fails, istiod sends
// a placeholder key that is meant to reject every token. These constants
// identify the placeholders, with which the filter never verifies a token. That
// also keeps the log from blaming the client's token, as the response does.

const (
	// istiodPlaceholderModulusPrefix starts the RSA modulus of the placeholder
	// key in older Istio releases. The URL of the JWKS endpoint follows it.
	istiodPlaceholderModulusPrefix = "Error-IstiodFailedToFetchJwksUri-"
	// istiodPlaceholderModulusSHA256 is the SHA-256 hash of the RSA modulus of
	// the placeholder key in newer Istio releases, which is the same for every
	// URL.
	istiodPlaceholderModulusSHA256 = "3c5f887477dbf6f8165020e29d91462cf706a7c7b978c1bbfa2ad7af5d0cf43b"
	// forgeablePlaceholderModulusSHA256 is that hash for the placeholder of
	// releases before 1.27.8, 1.28.5 and 1.29.1. Its private key is in Istio's
	// source code, so anyone can sign tokens with it (CVE-2026-31837).
	forgeablePlaceholderModulusSHA256 = "66323c4fb9153e4ba06300e3827d366d2bb05880dbf8dd5f41d4c12e8c4edf2a"
)

// DescribeIstiodFetchFailure returns an explanation if s is the placeholder
// that istiod sends for keys that it could not fetch. The explanation includes
// the JWKS URL if istiod provided it. For a real key set,
// DescribeIstiodFetchFailure returns "".
func (s *KeySet) DescribeIstiodFetchFailure() string {
	if len(s.keys) == 0 {
		return ""
	}
	k, isRSA := s.keys[0].keyMaterial.(*rsa.PublicKey)
	if !isRSA || !isIstiodPlaceholder(k) {
		return ""
	}
	if server, old := strings.CutPrefix(string(k.N.Bytes()), istiodPlaceholderModulusPrefix); old && server != "" {
		return "istiod could not fetch the JWKS from " + server
	}
	return "istiod could not fetch the JWKS"
}

func isIstiodPlaceholder(k *rsa.PublicKey) bool {
	modulus := k.N.Bytes()
	sum := fmt.Sprintf("%x", sha256.Sum256(modulus))
	return strings.HasPrefix(string(modulus), istiodPlaceholderModulusPrefix) ||
		sum == istiodPlaceholderModulusSHA256 || sum == forgeablePlaceholderModulusSHA256
}
