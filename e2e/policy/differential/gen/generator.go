package gen

import (
	"math/rand/v2"
)

// A Generator produces random policies, connections and requests. It draws on a
// small vocabulary, so that requests often match policies.
type Generator struct{ *rand.Rand }

// New returns a Generator for the given seed and stream. Different streams of
// one seed are independent of each other.
func New(seed, stream uint64) Generator { return Generator{rand.New(rand.NewPCG(seed, stream))} }

// chanceOneIn returns true with probability 1/n.
func (g Generator) chanceOneIn(n int) bool { return g.IntN(n) == 0 }

func pickRandom[T any](g Generator, from []T) T { return from[g.IntN(len(from))] }

// randomSlice returns a slice of between lo and hi elements, inclusive. It
// calls the function element to generate each one.
func randomSlice[T any](g Generator, lo, hi int, element func() T) []T {
	all := make([]T, 0, hi)
	for range lo + g.IntN(hi-lo+1) {
		all = append(all, element())
	}
	return all
}

// An attributeKind identifies the request attribute that a string represents.
type attributeKind uint8

const (
	kindHeaderValue attributeKind = iota
	kindMethod
	kindHost
	kindPath
	kindPrincipal
	kindServerName
	kindClaim
	kindSubject
	numValueKinds
)

// sampleValuesByKind holds, for each kind, the values that generated policies
// and requests are built from.
var sampleValuesByKind = [numValueKinds][]string{
	kindHeaderValue: {
		"a", "b", "ab", "admin", "Admin", "guest", "guest,admin", "a,b", "", "1", "2", "10", "-1", "+3", "a b", "é",
		"x=1; y=2", "*", "[a]", "a.b",
	},
	kindMethod: {"GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "get", "Post", "PURGE", "G"},
	kindHost: {"example.com", "shop.example.com", "example.com:8080", "EXAMPLE.com", "example.com.", "localhost",
		"10.0.0.1", "10.0.0.1:80",
		"[2001:db8::1]", "[2001:db8::1]:80", "shop.ns.svc.cluster.local", "shop", "xn--bcher-kva.example",
		"a_b.example:0080"},
	kindPath: {"/", "/admin", "/Admin", "/admin/", "/admin/users", "/public", "/public/index.html", "/api/v1/items/1",
		"/api/v1", "/a/b/c", "/x.html",
		"/%61dmin", "/a%2fb", "/a b", "/a=b", "/é", "*", "/api/v1/", "/files/a.b/c~d", "/a//b", "/%2e%2e"},
	kindPrincipal: {"spiffe://cluster.local/ns/shop/sa/web", "spiffe://cluster.local/ns/shop/sa/api",
		"spiffe://cluster.local/ns/default/sa/web",
		"spiffe://td.example/ns/shop/sa/web", "spiffe://clusterXlocal/ns/shop/sa/web",
		"spiffe://td.example/r/eu/ns/shop/x/sa/web/y",
		"spiffe://cluster.local/ns/shop-2/sa/web.v2", "spiffe://cluster.local", "cluster.local/ns/shop/sa/web",
		"spiffe://é/ns/a b/sa/c"},
	kindServerName: {"example.com", "shop.example.com", "EXAMPLE.com", "a.b", "xn--bcher-kva.example"},
	kindClaim: {
		"https://issuer.example", "issuer", "subject", "a", "b", "admin", "https://issuer.example/x",
		"read write", "", "é",
	},
	kindSubject: {"CN=web,O=shop", "CN=api", "web.example.com", "spiffe://cluster.local/ns/shop/sa/web", "O=shop"},
}

// headerNames lists the header names for randomly generated policies. The first
// half are ordinary headers. The second half are headers that Envoy treats
// specially: it either joins their repeated values into one, or stores them as
// pseudo-headers.
var headerNames = []string{
	"x-a", "x-b", "X-Role", "x-a", "x-b", "x_role", "cookie", "x-envoy-like",
	"user-agent", "accept", "Authorization", "origin", ":authority", ":path", ":method", ":scheme", "host",
}

// randomWord returns a string for use in a generated policy: one of the sample
// values of kind k, such as a path or a host, or a substring of one.
func (g Generator) randomWord(k attributeKind) string {
	s := pickRandom(g, sampleValuesByKind[k])
	if g.chanceOneIn(4) && len(s) > 1 {
		from := g.IntN(len(s))
		s = validUTF8(s[from : from+1+g.IntN(len(s)-from)])
	}
	return s
}

// randomNonEmptyWord is like randomWord but never returns "", which some API
// fields do not allow.
func (g Generator) randomNonEmptyWord(k attributeKind) string {
	for {
		if s := g.randomWord(k); s != "" {
			return s
		}
	}
}
