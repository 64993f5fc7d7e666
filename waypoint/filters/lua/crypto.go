package lua

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rsa"
	_ "crypto/sha1" // scripts may request SHA-1
	_ "crypto/sha256"
	_ "crypto/sha512"
	"crypto/x509"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

var hashesByName = map[string]crypto.Hash{
	"sha1":   crypto.SHA1,
	"sha224": crypto.SHA224,
	"sha256": crypto.SHA256,
	"sha384": crypto.SHA384,
	"sha512": crypto.SHA512,
}

// maxKeyBytes is enough for an RSA key of 16,384 bits, the largest that Envoy's
// BoringSSL accepts.
const maxKeyBytes = 2100

// A publicKey is a key that a script has imported. Its key field is nil if the
// key could not be parsed, which verifySignature reports later.
type publicKey struct {
	key       crypto.PublicKey
	sizeBytes int
}

// importPublicKey implements handle:importPublicKey(der, length). der is a
// DER-encoded SubjectPublicKeyInfo.
func importPublicKey(t *vm.Thread) int {
	imported := &publicKey{}
	if der := bytesArgWithLength(t, 2); len(der) <= maxKeyBytes {
		if key, err := x509.ParsePKIXPublicKey(der); err == nil {
			imported.key = key
			imported.sizeBytes = len(der)
		}
	}
	return t.Return(t.NewUserdata(imported, selfInvocation(t).luaState.metatable(publicKeyClass),
		256+imported.sizeBytes).AsLuaValue())
}

// publicKeyMethods returns the methods of an imported public key. The only
// method is get, whose result is the key argument of verifySignature.
func publicKeyMethods() vm.NativeFuncsByName {
	return vm.NativeFuncsByName{"get": func(t *vm.Thread) int { return t.Return(t.Arg(1)) }}
}

// bytesArgWithLength returns string argument i, truncated to the length given
// by argument i+1.
func bytesArgWithLength(t *vm.Thread, i int) []byte {
	s := t.CheckString(i)
	if n := t.OptInt(i+1, len(s)); n >= 0 && n < len(s) {
		s = s[:n]
	}
	t.ChargeScratch(len(s))
	return []byte(s)
}

// verifySignature implements handle:verifySignature(hash, key, signature,
// length, data, length). It returns true and nil, or false and a message.
func verifySignature(t *vm.Thread) int {
	u := t.Arg(3).Userdata()
	if u == nil {
		t.ArgTypeError(3, "key")
		return 0
	}
	key, ok := u.Data.(*publicKey)
	if !ok {
		key = &publicKey{}
	}
	if problem := key.verify(t.CheckString(2), bytesArgWithLength(t, 4), bytesArgWithLength(t, 6)); problem != "" {
		return t.Return(vm.Bool(false), t.String(problem))
	}
	return t.Return(vm.Bool(true), vm.Value{})
}

// verify checks the signature of data. It returns "" if the signature is valid,
// and Envoy's error message otherwise.
func (k *publicKey) verify(hashName string, signature, data []byte) string {
	hash, known := hashesByName[strings.ToLower(hashName)]
	if !known {
		return hashName + " is not supported."
	}
	h := hash.New()
	h.Write(data)
	switch key := k.key.(type) {
	case *rsa.PublicKey:
		if rsa.VerifyPKCS1v15(key, hash, h.Sum(nil), signature) == nil {
			return ""
		}
	case *ecdsa.PublicKey:
		if ecdsa.VerifyASN1(key, h.Sum(nil), signature) {
			return ""
		}
	default:
		return "Failed to initialize digest verify."
	}
	return "Failed to verify digital signature."
}
