package istio

import (
	"fmt"
	"strings"
	"testing"
)

// errorWithoutPrefix returns the message of err with every occurrence of prefix
// removed, or "" if err is nil.
func errorWithoutPrefix(err error, prefix string) string {
	if err == nil {
		return ""
	}
	return strings.ReplaceAll(err.Error(), prefix, "")
}

// TestValidateRules verifies that Validate rejects the rules that the API
// server rejects. An expected error of "" means that the rule is valid.
func TestValidateRules(t *testing.T) {
	accounts := func(n int) string { return "[" + strings.Repeat("a, ", n-1) + "a]" }
	long := strings.Repeat("a", 320)
	const (
		brackets    = ": expected a name in square brackets after the attribute"
		noAccount   = ": expected NAME or NAMESPACE/NAME"
		wildcard    = ": only one * is allowed, at the start or the end"
		noTrustHere = "from[0].source.trustDomains: not supported by istiod 1.27.0; requires 1.30.2 or later"
	)
	for _, c := range []struct {
		version    Version
		rule, want string
	}{
		{V124, `from: [{source: {namespaces: [a]}}]`, ""},
		{V127, `from: [{source: {trustDomains: [a]}}]`, noTrustHere},
		{V127, `from: [{source: {notTrustDomains: [a]}}]`, noTrustHere},
		{
			V127, `when: [{key: source.trustDomain, values: [a]}]`,
			`when[0].key: unknown attribute "source.trustDomain" in istiod 1.27.0; requires 1.30.2 or later`,
		},

		{Newest, `from: [{source: {trustDomains: ["*a", "a*"]}}]`, ""},
		{
			Newest, `from: [{source: {trustDomains: ["*a*"]}}]`,
			`from[0].source.trustDomains: invalid value "*a*"` + wildcard,
		},
		{
			Newest, `from: [{source: {trustDomains: ["a*b"]}}]`,
			`from[0].source.trustDomains: invalid value "a*b"` + wildcard,
		},

		{Newest, `from: [{source: {serviceAccounts: [a/b, ` + long + `]}}]`, ""},
		{
			Newest, `from: [{source: {serviceAccounts: [a` + long + `]}}]`,
			`from[0].source.serviceAccounts: "a` + long + `" is longer than 320 characters`,
		},
		{
			Newest, `from: [{source: {serviceAccounts: [/b]}}]`,
			`from[0].source.serviceAccounts: invalid service account "/b"` + noAccount,
		},
		{
			Newest, `from: [{source: {serviceAccounts: [a/]}}]`,
			`from[0].source.serviceAccounts: invalid service account "a/"` + noAccount,
		},
		{
			Newest, `from: [{source: {serviceAccounts: [a/b/c]}}]`,
			`from[0].source.serviceAccounts: invalid service account "a/b/c"` + noAccount,
		},
		{Newest, `when: [{key: source.serviceAccount, values: ` + accounts(16) + `}]`, ""},
		{
			Newest, `when: [{key: source.serviceAccount, values: ` + accounts(17) + `}]`,
			"when[0].values: too many service accounts (17): at most 16 are allowed",
		},
		{
			Newest, `when: [{key: source.serviceAccount, notValues: ` + accounts(17) + `}]`,
			"when[0].notValues: too many service accounts (17): at most 16 are allowed",
		},

		{Newest, `when: [{key: nothing}]`, `when[0].key: unknown attribute "nothing"`},
		{
			Newest, `when: [{key: destination.port, values: [http]}]`,
			`when[0].values: invalid port "http": must be between 0 and 65535`,
		},
		{Newest, `when: [{key: connection.sni, notValues: [""]}]`, "when[0].notValues: values must not be empty"},
		{Newest, `when: [{key: "request.headers[a]", values: [b]}]`, ""},
		{
			Newest, `when: [{key: "request.headers[]", values: [b]}]`,
			`when[0].key: invalid key "request.headers[]"` + brackets,
		},
		{
			Newest, `when: [{key: "request.headers[name", values: [b]}]`,
			`when[0].key: invalid key "request.headers[name"` + brackets,
		},
		{
			Newest, `when: [{key: "request.headers.name]", values: [b]}]`,
			`when[0].key: invalid key "request.headers.name]"` + brackets,
		},
	} {
		p := parsePolicy(t, "default", `rules: [{`+c.rule+`}]`)
		if err := p.Validate(c.version); errorWithoutPrefix(err, "AuthorizationPolicy default/p: rules[0].") != c.want {
			t.Errorf("%v: Validate(%s) = %v, want %q", c.version, c.rule, err, c.want)
		}
	}
}

// TestValidateAgreesWithCompile verifies that Validate and Compile return the
// same errors. If a policy's attachment is invalid, only that error is
// reported.
func TestValidateAgreesWithCompile(t *testing.T) {
	null := parsePolicy(t, "default", helloworldTargetRefs)
	null.Spec.Rules = append(null.Spec.Rules, nil)
	for want, p := range map[string]Policy{
		// No rules, so no provider is needed.
		"":               parsePolicy(t, "default", helloworldTargetRefs+`, action: CUSTOM`),
		"rules[0]: null": null,
		"targetRefs: only one of selector, targetRef and targetRefs may be set": parsePolicy(t, "default",
			helloworldTargetRefs+`, selector: {}, rules: [{to: [{}]}]`),
	} {
		_, err := Compile([]Policy{p}, helloworldTarget)
		for _, err := range []error{err, p.Validate(Newest)} {
			if errorWithoutPrefix(err, "AuthorizationPolicy default/p: ") != want {
				t.Errorf("Compile() error = %v, want %q", err, want)
			}
		}
	}
}

// TestCustomActionRejectsIdentityFields verifies that a CUSTOM policy may use
// only the address fields of a source, because CUSTOM is evaluated before
// authentication.
func TestCustomActionRejectsIdentityFields(t *testing.T) {
	for field, accepted := range map[string]bool{
		"principals": false, "notPrincipals": false, "requestPrincipals": false, "notRequestPrincipals": false,
		"namespaces": false, "notNamespaces": false,
		"serviceAccounts": false, "notServiceAccounts": false, "trustDomains": false, "notTrustDomains": false,
		"ipBlocks": true, "notIpBlocks": true, "remoteIpBlocks": true, "notRemoteIpBlocks": true,
	} {
		want := field + ": identity fields are not supported with action CUSTOM"
		if accepted {
			want = ""
		}
		p := parsePolicy(t, "default",
			fmt.Sprintf(`action: CUSTOM, provider: {name: opa}, rules: [{from: [{source: {%s: [10.0.0.1]}}]}]`, field))
		err := p.Validate(Newest)
		if errorWithoutPrefix(err, "AuthorizationPolicy default/p: rules[0].from[0].source.") != want {
			t.Errorf("Validate() with %s = %v, want %q", field, err, want)
		}
	}
}

// TestValidateRejectsUnknownAction verifies that an undefined action, which a
// protobuf enum can hold, is an error.
func TestValidateRejectsUnknownAction(t *testing.T) {
	p := parsePolicy(t, "default", "action: 9")
	err := p.Validate(Newest)
	if err == nil ||
		!strings.HasSuffix(err.Error(), ": action: invalid value 9: must be ALLOW, DENY, AUDIT or CUSTOM") {
		t.Error(err)
	}
}
