package generated

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A Request is an HTTP request or a TCP connection between two objects of a
// mesh.
type Request struct {
	// Client is the ID of a Deployment or of an ingress Gateway. Target is the ID
	// of a Service or ServiceEntry, or of a Deployment whose pod is called by its
	// address.
	Client, Target string
	// Identity is the client's identity in the mesh, without "spiffe://".
	Identity string
	Port     int
	TCP      bool
	// GRPC makes an HTTP request a gRPC call, over HTTP/2.
	GRPC bool

	Method, Host, Path string
	Header             http.Header
}

// Flags returns the arguments that describe r to "waypoint authz check".
func (r Request) Flags() []string {
	args := []string{"--for", r.Target, "--source", r.Identity, "--port", fmt.Sprint(r.Port)}
	if r.TCP {
		return append(args, "--tcp")
	}
	args = append(args, "--method", r.Method, "--host", r.Host, "--path", r.Path)
	for name := range r.Header {
		args = append(args, "--header", name+": "+r.Header.Get(name))
	}
	return args
}

// String returns the flags of r, for a test failure.
func (r Request) String() string { return fmt.Sprintf("%q", r.Flags()) }

// Requests returns n random requests for m.
func Requests(m Mesh, seed uint64, n int) []Request {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 55))}
	clients := []string{"web/front", "web/front", "web/front", "web/batch", "shop/admin"}
	targets := []string{
		"Service/shop/cart", "Service/shop/cart", "Service/shop/cart", "Service/shop/admin", "Service/shop/admin",
		"Service/shop/db", "ServiceEntry/shop/legacy", "Deployment/shop/cart-v1", "Deployment/shop/db",
	}
	ports := map[string][]int{
		"cart":    {80, 80, 80, 9000, 5432},
		"admin":   {80},
		"legacy":  {80},
		"db":      {8080, 5432},
		"cart-v1": {8080, 9090, 5432, 7070},
	}
	var all []Request
	for range n {
		r := Request{Client: "Deployment/" + g.pick(clients...), Target: g.pick(targets...), Header: http.Header{}}
		client, target := m.Find(r.Client), m.Find(r.Target)
		if client == nil || target == nil {
			continue
		}
		r.Identity = "cluster.local/ns/" + client.Namespace() + "/sa/" +
			client.Text("spec.template.spec.serviceAccountName")
		r.Port = ports[target.Name()][g.IntN(len(ports[target.Name()]))]
		r.TCP = (r.Port == 5432 && g.chance(80)) || (r.Port == 7070 && g.chance(50))
		r.Host = map[string]string{
			"Service": target.Name() + ".shop.svc.cluster.local", "ServiceEntry": "legacy.example", "Deployment": "pod",
		}[target.Kind()]
		if r.Port == 80 && target.Kind() == "Service" && m.Find("Gateway/edge/edge") != nil && g.chance(35) {
			r.Client = "Gateway/edge/edge"
			r.Identity = "cluster.local/ns/edge/sa/edge-istio"
			r.Host = "shop.example"
		}
		r.Method = g.pick("GET", "GET", "POST")
		r.Path = g.pick("/", "/a", "/a", "/b", "/admin", "/api", "/api/a", "/api/admin", "/apiary")
		r.Path += g.maybe(20, "?v=a+b")
		if g.chance(25) {
			r.Header.Set("x-role", "admin")
		}
		if g.chance(35) {
			text := token(g.pick("login", "login", "partner"), g.pick("admin", "ann"), g.pick("shop", "shop", "other"))
			if g.chance(70) {
				r.Header.Set("authorization", "Bearer "+text)
			} else {
				r.Header.Set("x-token", text)
			}
		}
		all = append(all, r)
	}
	return slices.Clip(all)
}

// IndirectRequests returns requests from inside the mesh to the ingress gateway
// and to a ServiceEntry that repeats the host of a Service, if m has those.
func IndirectRequests(m Mesh, seed uint64) (all []Request) {
	hosts := map[string]string{
		"Gateway/edge/edge":         "edge-istio.edge.svc.cluster.local",
		"ServiceEntry/web/repeat":   adminHost,
		"ServiceEntry/infra/repeat": adminHost,
	}
	for _, o := range m {
		if hosts[o.ID()] == "" {
			continue
		}
		for _, r := range Requests(m.Without("Gateway/edge/edge"), seed+1, 5) {
			r.Target = o.ID()
			r.Host = hosts[o.ID()]
			r.Port = 80
			r.TCP = false
			all = append(all, r)
		}
	}
	return all
}

var signingKey = sync.OnceValue(func() *ecdsa.PrivateKey {
	return testutil.Must(ecdsa.GenerateKey(elliptic.P256(), cryptorand.Reader))
})

// jwks returns the key set of every issuer.
func jwks() string {
	key := jose.JSONWebKey{Key: &signingKey().PublicKey, Algorithm: string(jose.ES256)}
	return string(testutil.Must(json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key}})))
}

func token(issuer, subject, audience string) string {
	signer := testutil.Must(jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: signingKey()}, nil))
	claims := testutil.Must(json.Marshal(map[string]string{"iss": issuer, "sub": subject, "aud": audience}))
	return testutil.Must(testutil.Must(signer.Sign(claims)).CompactSerialize())
}

// An Outcome is what happened to a request at one of its possible destinations.
type Outcome struct {
	Decision Decision
	// Pod is the namespace/name of the pod that the request was sent to. It is
	// empty if a proxy ended the request before, or for an external endpoint.
	Pod string
	// By names the proxy that ended the request, and Status is its response.
	By     string
	Status int
	// Host, Path and Header are what the application received.
	Host, Path string
	Header     http.Header
}

// A Decision is the result of authorization.
type Decision string

// The decisions. A request that a route responds to counts as allowed.
const (
	Allow Decision = "ALLOW"
	Deny  Decision = "DENY"
	// Unreachable means that the request failed for another reason, such as a
	// missing backend.
	Unreachable Decision = "unreachable"
)

func (o Outcome) String() string {
	return strings.Join(strings.Fields(fmt.Sprint(o.Decision, " ", o.By, " ", o.Status, " ", o.Pod, " ", o.Path)), " ")
}

// reachable returns the outcomes that authorization decided.
func reachable(all []Outcome) []Outcome {
	return slices.DeleteFunc(slices.Clone(all), func(o Outcome) bool { return o.Decision == Unreachable })
}

// Changed reports whether the outcomes of one request in two meshes prove that
// its decision differs. Load balancing can hide a change, but not fake one.
func Changed(before, after []Outcome) (from, to Decision, changed bool) {
	before = reachable(before)
	after = reachable(after)
	disjoint := len(before) > 0 && len(after) > 0
	for _, a := range before {
		for _, b := range after {
			if a.Decision != b.Decision && a.Pod != "" && a.Pod == b.Pod {
				return a.Decision, b.Decision, true
			}
			disjoint = disjoint && a.Decision != b.Decision
		}
	}
	if disjoint {
		return before[0].Decision, after[0].Decision, true
	}
	return "", "", false
}
