package policyfile_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestLogListsAuthentications(t *testing.T) {
	authentication := func(name, spec string) string {
		return "---\n{apiVersion: security.istio.io/v1, kind: RequestAuthentication, " +
			"metadata: {name: " + name + ", namespace: shop}, spec: {" + spec + "}}\n"
	}
	input := allowMethods("shop", "read", cartTargetRefs, "GET") +
		authentication("login", `targetRefs: [{kind: Service, name: cart}], jwtRules: [{issuer: a, audiences: [cart, shop]}, {issuer: b}]`) +
		authentication("typo", `targetRefs: [{kind: Service, name: carts}], jwtRules: [{issuer: "https://u:HIDDEN@c.example"}]`) +
		authentication("wide", `jwtRules: [{jwksUri: "https://d.example/keys?key=HIDDEN"}]`) +
		authentication("empty", "")
	var log testutil.Buffer
	_, err := policyfile.Options{For: "Service/shop/cart", Log: log.Logger()}.Parse(input)
	testutil.NoError(t, err)

	for _, want := range []string{
		`applied_authentications="[shop/login (issuer a, audiences: cart, shop; issuer b, any audience) ` +
			`shop/wide (any issuer, any audience) shop/empty (no rules)]"`,
		`ignored_authentications="[shop/typo (issuer https://c.example, any audience)]"`,
	} {
		if log.Count(want) != 1 {
			t.Errorf("log = %s, want %s once", &log, want)
		}
	}
	if strings.Contains(log.String(), "HIDDEN") {
		t.Errorf("the log has a credential: %s", &log)
	}
}
