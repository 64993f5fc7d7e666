package identity

import (
	"crypto/x509"
	"math/big"
	"slices"
	"testing"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestVerificationIsCachedOnlyForIdenticalChain verifies when the cached result
// of verifying a certificate chain is reused. The chain must be byte-for-byte
// identical, its certificates must still be valid, and the trust settings and
// key usage must be the same.
func TestVerificationIsCachedOnlyForIdenticalChain(t *testing.T) {
	root := newTestCA(t, "root", nil)
	inter := newTestCA(t, "intermediate", root)
	now := time.Now()
	issue := func(l leafSpec) []*x509.Certificate {
		pem, _ := inter.issue(t, l)
		return append(testutil.Must(parseCertificates(pem)), inter.cert)
	}
	verifierFor := func(ca *testCA, edit func(*tlsv3.CertificateValidationContext)) *peerVerifier {
		ctx := &tlsv3.CertificateValidationContext{TrustedCa: inlineDataSource(ca.pem)}
		if edit != nil {
			edit(ctx)
		}
		return testutil.Must(newVerifier(".", "v", ctx))
	}
	remembered := func(v *peerVerifier) int { return len(v.chainCache.validityByChain) }
	const client, server = x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth

	chain := issue(leafSpec{
		uris:         []string{clientID},
		extKeyUsages: []x509.ExtKeyUsage{client},
		notBefore:    now.Add(-time.Minute),
		notAfter:     now.Add(time.Hour),
	})
	v := verifierFor(root, nil)
	for range 2 {
		wantError(t, v.verifyPeer(chain, client, now, nil, nil), "")
	}
	if n := remembered(v); n != 1 {
		t.Fatalf("the cache has %d chains, want 1", n)
	}
	// Remove the anchors, so that only the cache can accept the chain.
	v.trustedRootPool = x509.NewCertPool()
	wantError(t, v.verifyPeer(chain, client, now, nil, nil), "")

	for _, c := range []struct {
		name  string
		chain []*x509.Certificate
		usage x509.ExtKeyUsage
		at    time.Time
		err   string
	}{
		{"another leaf", issue(leafSpec{uris: []string{clientID}}), client, now, "chain"},
		{"without its intermediate", chain[:1], client, now, "chain"},
		{"with one more certificate", append(slices.Clone(chain), root.cert), client, now, "chain"},
		{"for another use", chain, server, now, "chain"},
		{"before it is valid", chain, client, now.Add(-2 * time.Minute), "chain"},
		{"still valid", chain, client, chain[0].NotAfter, ""},
		{"after it was valid", chain, client, chain[0].NotAfter.Add(time.Nanosecond), "chain"},
		{"forgotten by then", chain, client, now, "chain"},
	} {
		t.Run(c.name, func(t *testing.T) { wantError(t, v.verifyPeer(c.chain, c.usage, c.at, nil, nil), c.err) })
	}
	if n := remembered(v); n != 0 {
		t.Errorf("the cache has %d chains after a rejection, want 0", n)
	}

	t.Run("names are looked at each time", func(t *testing.T) {
		v := verifierFor(root, nil)
		wantError(t, v.verifyPeer(chain, client, now, nil, nil), "")
		wantError(t, v.verifyPeer(chain, client, now, []string{"other.example.com"}, nil), "subject alternative names")
	})
	t.Run("an intermediate that ends before the leaf", func(t *testing.T) {
		v := verifierFor(root, nil)
		long := issue(leafSpec{uris: []string{clientID}, notAfter: inter.cert.NotAfter.Add(time.Hour)})
		wantError(t, v.verifyPeer(long, client, now, nil, nil), "")
		wantError(t, v.verifyPeer(long, client, inter.cert.NotAfter.Add(time.Minute), nil, nil), "chain")
	})
	t.Run("revocation lists", func(t *testing.T) {
		v := verifierFor(root, func(c *tlsv3.CertificateValidationContext) {
			c.Crl = inlineDataSource(append(root.issueCRL(t), inter.issueCRL(t, big.NewInt(-1))...))
		})
		wantError(t, v.verifyPeer(chain, client, now, nil, nil), "")
		if n := remembered(v); n != 0 {
			t.Errorf("the cache has %d chains, want 0", n)
		}
	})
	t.Run("no more than so many", func(t *testing.T) {
		var p verifiedChainCache
		for i := range maxCachedChains + 10 {
			p.add(certChainCacheKey{byte(i), byte(i >> 8)}, validityPeriod{now, now})
		}
		if len(p.validityByChain) != maxCachedChains {
			t.Errorf("the cache has %d chains, want %v", len(p.validityByChain), maxCachedChains)
		}
	})
}

// TestDifferentChainsHaveDistinctCacheKeys verifies that a chain's key depends
// on its bytes and on the boundaries between its certificates.
func TestDifferentChainsHaveDistinctCacheKeys(t *testing.T) {
	key := func(first, second string) certChainCacheKey {
		return newChainKey([]*x509.Certificate{{Raw: []byte(first)}, {Raw: []byte(second)}}, x509.ExtKeyUsageClientAuth)
	}
	if k := key("ab", "c"); k == key("ax", "c") || k == key("a", "bc") {
		t.Error("different chains have the same cache key, want distinct keys")
	}
}

// TestChainValidityIsIntersectionOfCerts verifies that a path is valid from the
// latest NotBefore to the earliest NotAfter, regardless of the order of its
// certificates.
func TestChainValidityIsIntersectionOfCerts(t *testing.T) {
	at := func(s int64) time.Time { return time.Unix(s, 0) }
	long, short := &x509.Certificate{NotBefore: at(1), NotAfter: at(4)},
		&x509.Certificate{NotBefore: at(2), NotAfter: at(3)}
	for _, path := range [][]*x509.Certificate{{long, short}, {short, long}} {
		if v := intersectValidityPeriods(path); !v.notBefore.Equal(at(2)) || !v.notAfter.Equal(at(3)) {
			t.Errorf("from %d until %d, want from 2 until 3", v.notBefore.Unix(), v.notAfter.Unix())
		}
	}
}

func BenchmarkCheckChain(b *testing.B) {
	root := newTestCA(b, "root", nil)
	pem, _ := root.issue(b, leafSpec{uris: []string{clientID}})
	chain := testutil.Must(parseCertificates(pem))
	v := testutil.Must(newVerifier(".", "v",
		&tlsv3.CertificateValidationContext{TrustedCa: inlineDataSource(root.pem)}))
	for _, again := range []bool{false, true} {
		b.Run(map[bool]string{false: "first", true: "again"}[again], func(b *testing.B) {
			for b.Loop() {
				if !again {
					v.chainCache.validityByChain = nil
				}
				if err := v.verifyPeer(chain, x509.ExtKeyUsageClientAuth, time.Now(), nil, nil); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
