package jwtverify

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rsa"
	_ "crypto/sha256" // registers the hashes that algorithms uses
	_ "crypto/sha512"
	"math/big"
)

// An algorithm describes a JWS signature algorithm.
type algorithm struct {
	keyType string
	curve   string      // the curve of a key that names this algorithm
	hash    crypto.Hash // zero for EdDSA
	pss     bool
}

// algorithms lists the signature algorithms that Envoy accepts. It does not
// include "none".
var algorithms = map[string]algorithm{
	"RS256": {keyType: "RSA", hash: crypto.SHA256},
	"RS384": {keyType: "RSA", hash: crypto.SHA384},
	"RS512": {keyType: "RSA", hash: crypto.SHA512},
	"PS256": {keyType: "RSA", hash: crypto.SHA256, pss: true},
	"PS384": {keyType: "RSA", hash: crypto.SHA384, pss: true},
	"PS512": {keyType: "RSA", hash: crypto.SHA512, pss: true},
	"ES256": {keyType: "EC", hash: crypto.SHA256, curve: "P-256"},
	"ES384": {keyType: "EC", hash: crypto.SHA384, curve: "P-384"},
	"ES512": {keyType: "EC", hash: crypto.SHA512, curve: "P-521"},
	"HS256": {keyType: "oct", hash: crypto.SHA256},
	"HS384": {keyType: "oct", hash: crypto.SHA384},
	"HS512": {keyType: "oct", hash: crypto.SHA512},
	"EdDSA": {keyType: "OKP", curve: "Ed25519"},
}

// verifySignature checks the signature of t against the keys in s. It returns
// StatusValid if a key verifies the signature, StatusUnknownKey if no key
// matches the token's kid and alg, and StatusVerificationFailed otherwise.
func (s *KeySet) verifySignature(t *parsedToken) Status {
	a := algorithms[t.alg]
	// The crit parameter lists extensions that a verifier must understand, and
	// the filter implements none.
	critical := t.header.Fields["crit"] != nil
	status := StatusUnknownKey
	for i := range s.keys {
		k := &s.keys[i]
		if !k.matchesToken(t) {
			continue
		}
		// Never use an algorithm with a key of a different type. If a public
		// key were used as an HMAC secret, any client could forge tokens.
		if !critical && k.keyType == a.keyType && a.verify(k.keyMaterial, []byte(t.signedText), t.signature) {
			return StatusValid
		}
		status = StatusVerificationFailed
	}
	return status
}

// verify reports whether signature is valid for text. The key must be of the
// algorithm's type.
func (a algorithm) verify(key any, text, signature []byte) bool {
	switch key := key.(type) {
	case hmacSecret:
		mac := hmac.New(a.hash.New, key)
		mac.Write(text)
		return hmac.Equal(mac.Sum(nil), signature)
	case ed25519.PublicKey:
		return ed25519.Verify(key, text, signature)
	case *rsa.PublicKey:
		if isIstiodPlaceholder(key) {
			return false
		}
		if a.pss {
			return rsa.VerifyPSS(key, a.hash, a.digest(text), signature, nil) == nil
		}
		return rsa.VerifyPKCS1v15(key, a.hash, a.digest(text), signature) == nil
	case *ecdsa.PublicKey:
		// As in Envoy, the two numbers may have any length, provided that it is
		// the same.
		half := len(signature) / 2
		r := new(big.Int).SetBytes(signature[:half])
		s := new(big.Int).SetBytes(signature[half:])
		return len(signature)%2 == 0 && ecdsa.Verify(key, a.digest(text), r, s)
	}
	return false
}

func (a algorithm) digest(text []byte) []byte {
	h := a.hash.New()
	h.Write(text)
	return h.Sum(nil)
}
