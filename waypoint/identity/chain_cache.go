package identity

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"
	"sync"
	"time"
)

// A verifiedChainCache records the certificate chains that have been verified
// against a verifier's trust anchors. It is keyed by a hash of all bytes of the
// chain. Workloads reconnect many times with a certificate that lives for a
// day, and checking its signature was a sixth of the cost of a handshake.
//
// A cache hit skips only the verification of the chain, which is public data.
// Every handshake still proves that the peer has the private key, and still
// checks names and pins. An entry is used only while all certificates of its
// path are valid.
//
// Only accepted chains are cached, so a client without a mesh certificate
// cannot fill the cache. Nothing is cached if revocation lists are configured,
// because their results change over time. The cache lives as long as its
// verifier, which is replaced when the trust anchors change.
type verifiedChainCache struct {
	mu              sync.Mutex
	validityByChain map[certChainCacheKey]validityPeriod
}

// maxCachedChains limits the number of entries in a verifiedChainCache. A full
// cache uses half a megabyte and covers as many identities as connect to a
// waypoint in a day.
const maxCachedChains = 4096

// A certChainCacheKey is the hash of a certificate chain and the extended key
// usage that it was verified for.
type certChainCacheKey [sha256.Size]byte

func newChainKey(chain []*x509.Certificate, usage x509.ExtKeyUsage) (k certChainCacheKey) {
	h := sha256.New()
	var n [8]byte
	write := func(v int) {
		binary.BigEndian.PutUint64(n[:], uint64(v))
		_, _ = h.Write(n[:]) // writing to a hash never fails
	}
	write(int(usage))
	for _, c := range chain {
		// The length prefix keeps different chains from having the same
		// encoding.
		write(len(c.Raw))
		_, _ = h.Write(c.Raw)
	}
	h.Sum(k[:0])
	return k
}

// A validityPeriod is the time range in which all certificates of a path are
// valid.
type validityPeriod struct{ notBefore, notAfter time.Time }

func intersectValidityPeriods(path []*x509.Certificate) (v validityPeriod) {
	for i, c := range path {
		if i == 0 || c.NotBefore.After(v.notBefore) {
			v.notBefore = c.NotBefore
		}
		if i == 0 || c.NotAfter.Before(v.notAfter) {
			v.notAfter = c.NotAfter
		}
	}
	return v
}

// isVerified reports whether the chain with key k was accepted before and all
// certificates of its path are valid at now. It evicts the entry if it has
// expired.
func (c *verifiedChainCache) isVerified(k certChainCacheKey, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	v, ok := c.validityByChain[k]
	if !ok {
		return false
	}
	if now.After(v.notAfter) {
		delete(c.validityByChain, k)
		return false
	}
	return !now.Before(v.notBefore)
}

func (c *verifiedChainCache) add(k certChainCacheKey, v validityPeriod) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.validityByChain == nil {
		c.validityByChain = map[certChainCacheKey]validityPeriod{}
	}
	if len(c.validityByChain) >= maxCachedChains {
		// Evict an arbitrary entry. That chain is verified again on its next
		// use.
		for old := range c.validityByChain {
			delete(c.validityByChain, old)
			break
		}
	}
	c.validityByChain[k] = v
}
