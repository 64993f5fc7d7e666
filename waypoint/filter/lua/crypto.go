package lua

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	_ "crypto/sha1" //nolint:gosec // scripts may ask for it
	_ "crypto/sha256"
	_ "crypto/sha512"
	"crypto/x509"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var hashes = map[string]crypto.Hash{"sha1": crypto.SHA1, "sha224": crypto.SHA224, "sha256": crypto.SHA256, "sha384": crypto.SHA384, "sha512": crypto.SHA512}

// importPublicKey reads a key in DER (SubjectPublicKeyInfo): importPublicKey(der, length).
func (m *machine) importPublicKey(l *lua.LState) int {
	key, err := x509.ParsePKIXPublicKey(bytesAt(l, 2))
	if err != nil {
		key = nil // what is verified with it says so
	}
	return m.give(l, keyClass, key)
}

// keyMethods have get, which gives what verifySignature takes.
func keyMethods() map[string]lua.LGFunction {
	return map[string]lua.LGFunction{"get": func(l *lua.LState) int { l.Push(l.CheckUserData(1)); return 1 }}
}

// bytesAt is a text among the arguments, with its length behind it.
func bytesAt(l *lua.LState, i int) []byte {
	s := l.CheckString(i)
	if n := l.OptInt(i+1, len(s)); n >= 0 && n < len(s) {
		s = s[:n]
	}
	return []byte(s)
}

// verifySignature(hash, key, signature, length, data, length) returns true and nil, or false and why.
func verifySignature(l *lua.LState) int {
	why := flaw(l, l.CheckString(2), bytesAt(l, 4), bytesAt(l, 6))
	l.Push(lua.LBool(why == lua.LNil))
	l.Push(why)
	return 2
}

// flaw is what is wrong with a signature, in Envoy's words; nil: nothing.
func flaw(l *lua.LState, hashName string, signature, data []byte) lua.LValue {
	hash, known := hashes[strings.ToLower(hashName)]
	if !known {
		return lua.LString(hashName + " is not supported.")
	}
	h := hash.New()
	h.Write(data)
	switch key := l.CheckUserData(3).Value.(type) {
	case *rsa.PublicKey:
		if rsa.VerifyPKCS1v15(key, hash, h.Sum(nil), signature) == nil {
			return lua.LNil
		}
	case *ecdsa.PublicKey:
		if ecdsa.VerifyASN1(key, h.Sum(nil), signature) {
			return lua.LNil
		}
	default:
		return lua.LString("Failed to initialize digest verify.")
	}
	return lua.LString("Failed to verify digital signature.")
}
