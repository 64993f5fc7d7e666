package bench

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/go-jose/go-jose/v4"
	"google.golang.org/protobuf/encoding/protojson"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	// Register the type that the configuration refers to, so that the control
	// plane can parse it.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// ScenarioJWT is the name of the benchmark scenario with a
// RequestAuthentication, in which every request carries the same token.
const ScenarioJWT = "jwt-2x50"

func jwtScenarios() []Scenario {
	return []Scenario{{
		Name:         ScenarioJWT,
		Description:  "like 2x50, with a RequestAuthentication and the same RS256 token in every request",
		InShortSuite: true,
		UseJWT:       true,
		warmUp:       warmUpWithJWT,
		runLoad:      closedLoopLoad(2, 50),
	}}
}

// tokenClaims are the claims of a typical access token.
const tokenClaims = `{"iss":"https://login.example","sub":"2f9d4c1e-8f5e-4c39-9a44-0b1c6d7e8f90","aud":["shop"],"iat":1600000000,"exp":4102444800,` +
	`"azp":"web","scope":"openid profile email","email":"joe@shop.example","realm_access":{"roles":["user","buyer"]}}`

// addJWTAuthentication generates a signing key and adds to config the filter
// that istiod generates for a RequestAuthentication with that key. It also adds
// a token signed with the key to the request.
func addJWTAuthentication(config *testmesh.Config, request *load.Request) error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	private := jose.JSONWebKey{Key: key, KeyID: "1", Algorithm: string(jose.RS256)}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.RS256, Key: private}, nil)
	if err != nil {
		return err
	}
	jws, err := signer.Sign([]byte(tokenClaims))
	if err != nil {
		return err
	}
	token, err := jws.CompactSerialize()
	if err != nil {
		return err
	}
	public, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{private.Public()}})
	if err != nil {
		return err
	}
	filter, err := jwtFilter(string(public))
	if err != nil {
		return err
	}
	config.EditResources = func(r *testmesh.XDSResources) { r.InsertHTTPFilter("envoy.filters.http.rbac", filter) }
	request.AddHeader("authorization: Bearer " + token)
	return nil
}

// jwtFilter returns, as a JSON object, the JWT filter that istiod generates for
// an issuer with the JWKS keys.
func jwtFilter(keys string) (map[string]any, error) {
	a, err := istio.Authenticate([]istio.RequestAuthentication{
		{
			Namespace: "default",
			Name:      "users",
			Spec: &securityv1beta1.RequestAuthentication{
				TargetRefs: []*typev1beta1.PolicyTargetReference{
					{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: "waypoint"},
				},
				JwtRules: []*securityv1beta1.JWTRule{{Issuer: "https://login.example", Jwks: keys}},
			},
		},
	}, istio.Target{Gateway: istio.Object{Kind: "Gateway", Namespace: "default", Name: "waypoint"}})
	if err != nil {
		return nil, err
	}
	if a.Config == nil {
		return nil, fmt.Errorf("the RequestAuthentication produced no JWT filter: %v", a.Skipped)
	}
	text, err := protojson.Marshal(a.HTTPFilter())
	if err != nil {
		return nil, err
	}
	var filter map[string]any
	return filter, json.Unmarshal(text, &filter)
}

// warmUpWithJWT warms up the proxy and verifies that it rejects a token with an
// invalid signature.
func warmUpWithJWT(s *scenarioRun, t *load.Tunnel) error {
	for range warmupRequestCount {
		if err := t.Do(s.request); err != nil {
			return err
		}
	}
	const wantBody = "Jwt verification fails"
	at := bytes.LastIndexByte(s.request.WireBytes, '.') + 10 // an offset in the signature
	forged := &load.Request{
		WireBytes:      bytes.Clone(s.request.WireBytes),
		WantStatus:     401,
		WantBodyLength: int64(len(wantBody)),
		WantBody:       []byte(wantBody),
	}
	forged.WireBytes[at] = 'A' + (forged.WireBytes[at]+1)%26
	return errors.Join(t.Do(forged), t.Close())
}
