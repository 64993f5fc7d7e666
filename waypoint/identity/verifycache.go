package identity

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/binary"
	"sync"
	"time"
)

// proven remembers which chains lead to a verifier's trust anchors, by every byte that the peer sent. Workloads connect again and
// again with a certificate that lives for a day, and the signature on it was a sixth of what a handshake costs here.
//
// It says something of certificates, which are public, and nothing of peers: that a peer has the key is proven by TLS in each
// handshake, and names and pins are looked at each time. Time is, too: an answer holds while all certificates of the path do. Only
// what was accepted is remembered, so that nobody without a certificate of the mesh can fill it; and nothing is with revocation
// lists, which say something else as time goes by. It lasts as long as its verifier, which is made anew when anchors change.
type verifyCache struct {
	mu     sync.Mutex
	chains map[chainKey]validityPeriod
}

// maxProven bounds what is remembered: half a megabyte, for as many identities as a waypoint hears from in a day.
const maxCachedChains = 4096

// chainKey is the hash of a chain and what it was checked for.
type chainKey [sha256.Size]byte

func newChainKey(chain []*x509.Certificate, usage x509.ExtKeyUsage) (k chainKey) {
	h := sha256.New()
	var n [8]byte
	write := func(v int) {
		binary.BigEndian.PutUint64(n[:], uint64(v))
		_, _ = h.Write(n[:]) // a hash takes everything
	}
	write(int(usage))
	for _, c := range chain {
		write(len(c.Raw)) // so that no two chains are the same bytes
		_, _ = h.Write(c.Raw)
	}
	h.Sum(k[:0])
	return k
}

// validity is when all certificates of a path are valid.
type validityPeriod struct{ notBefore, notAfter time.Time }

func commonValidity(path []*x509.Certificate) (v validityPeriod) {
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

// holds tells whether a chain was accepted before and all of its path is valid now.
func (p *verifyCache) isVerified(k chainKey, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	v, ok := p.chains[k]
	if !ok {
		return false
	}
	if now.After(v.notAfter) {
		delete(p.chains, k)
		return false
	}
	return !now.Before(v.notBefore)
}

func (p *verifyCache) add(k chainKey, v validityPeriod) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.chains == nil {
		p.chains = map[chainKey]validityPeriod{}
	}
	if len(p.chains) >= maxCachedChains {
		for old := range p.chains { // any one: whoever it was pays once more
			delete(p.chains, old)
			break
		}
	}
	p.chains[k] = v
}
