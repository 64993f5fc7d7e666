package conformance

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// installedMatrix returns the test mesh and the matrix, with cluster IPs.
func installedMatrix(version istio.Version) string {
	n := 0
	return testMeshYAML + "---\n" + regexp.MustCompile(`(?m)^  ports:`).ReplaceAllStringFunc(
		GenerateManifestsFor("shop", "waypoint", version), func(line string) string {
			n++
			return fmt.Sprintf("  clusterIP: 10.97.0.%d\n%s", n, line)
		})
}

func TestMatrixHasEveryField(t *testing.T) {
	used := map[protoreflect.FullName]bool{}
	record := func(m proto.Message) {
		m.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
			used[field.FullName()] = true
			return true
		})
	}
	for _, p := range readRuleSet(GenerateManifests("shop", "waypoint")).IstioPolicies() {
		for _, rule := range p.Spec.GetRules() {
			for _, from := range rule.GetFrom() {
				record(from.GetSource())
			}
			for _, to := range rule.GetTo() {
				record(to.GetOperation())
			}
			for _, condition := range rule.GetWhen() {
				record(condition)
			}
		}
	}
	for _, m := range []proto.Message{&securityv1.Source{}, &securityv1.Operation{}, &securityv1.Condition{}} {
		fields := m.ProtoReflect().Descriptor().Fields()
		for i := range fields.Len() {
			if name := fields.Get(i).FullName(); !used[name] {
				t.Errorf("no policy of the matrix has the field %s", name)
			}
		}
	}
}

func TestMatrixIsValid(t *testing.T) {
	for namespace, version := range map[string]istio.Version{"a": istio.V124, "no": istio.V127, "123": istio.Newest} {
		text := GenerateManifestsFor(namespace, "waypoint", version)
		set, err := manifest.Read([]manifest.SourceFile{{Name: "matrix.yaml", Data: []byte(text)}}, manifest.Options{})
		testutil.NoError(t, err)
		for _, p := range set.IstioPolicies() {
			if err := p.Validate(version); err != nil {
				t.Errorf("Istio %s rejects %s: %v", version, p.Name, err)
			}
		}
		for _, a := range set.Authentications {
			ref := a.Spec.GetTargetRefs()[0]
			s := set.Service(istio.Object{Kind: ref.GetKind(), Namespace: namespace, Name: ref.GetName()})
			if s == nil || len(s.Selector) > 0 {
				t.Errorf("%v trusts the matrix's keys, want only Services without pods", ref)
			}
		}
	}
}

func TestMatrixFollowsTheMesh(t *testing.T) {
	text := installedMatrix(istio.V124) + `---
{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system},
  data: {mesh: "{trustDomain: corp.example, pathNormalization: {normalization: MERGE_SLASHES}}"}}`
	_, p := planFor(t, text, Options{
		SendAllRequests: true,
		Version:         istio.V124,
		Services: []string{
			"Service/shop/conformance-deny-normalization", "Service/shop/conformance-deny-methods",
			"Service/shop/conformance-deny-principals", "Service/shop/conformance-deny-source-ip",
		},
	})
	var changed []string
	for _, r := range p.Requests {
		if !r.Stored {
			changed = append(changed, decisionName(r.ExpectAllowed)+" "+r.Query.Path)
		}
		if r.Query.Method == strings.ToLower(http.MethodDelete) || r.Feature == "ipBlocks" {
			t.Errorf("planned %s for %s, which Istio 1.24 does not enforce", r.Description, r.Service)
		}
	}
	if got, want := slices.Compact(changed), []string{"deny //a/b", "deny /a//b"}; !slices.Equal(got, want) {
		t.Errorf("the changed decisions are %q, want %q", got, want)
	}
}

// checkWholeMatrix verifies the plan p for a mesh with the default settings. The
// evaluator must agree with each stored decision that does not depend on how the
// proxy parses a request or a token.
func checkWholeMatrix(t *testing.T, p *TestRequestPlan) {
	for _, omitted := range p.OmittedRequests {
		if p.matrixCaseFor(omitted.Service) != nil {
			t.Errorf("the plan omits %+v", omitted)
		}
	}
	decisions := map[string][]bool{}
	for _, r := range p.Requests {
		c := p.matrixCaseFor(r.Service)
		decisions[c.Name] = append(decisions[c.Name], r.ExpectAllowed)
		overridesEvaluator := strings.HasPrefix(r.ExpectedDecisionReason, "Istio specifies")
		dependsOnParser := c.JWTRules != nil || r.mayReject || strings.Contains(r.Description, whitespace)
		if !r.Stored || r.Feature == "" || (overridesEvaluator && !dependsOnParser) {
			t.Errorf("%s: planned to %s %s, because %s", c.Name, decisionName(r.ExpectAllowed), r.Description, r.ExpectedDecisionReason)
		}
		if !r.mustAuthenticate || r.MatchingAuthzPolicyName != "" {
			t.Errorf("%s: %s may get a 401, or needs /tap", c.Name, r.Description)
		}
		if r.usesHTTP2() && (r.Absolute || hasWhitespace(&r.Query)) && r.Protocol != protocolGRPC {
			t.Errorf("%s: HTTP/2 cannot carry %s", c.Name, r.Description)
		}
		if r.token != "" && !strings.Contains(fmt.Sprint(r.httpRequest().URL, r.httpRequest().Header), r.token) {
			t.Errorf("%s: %s lacks its token", c.Name, r.Description)
		}
	}
	for _, c := range p.matrix.cases {
		got := decisions[c.Name]
		if slices.Contains(got, true) != (len(c.Allow) > 0) || slices.Contains(got, false) != (len(c.Deny) > 0) {
			t.Errorf("%s has %d requests to allow and %d to deny, but the plan has the decisions %v", c.Name, len(c.Allow), len(c.Deny), got)
		}
	}
	for _, name := range []string{"allow-paths", "deny-paths", "allow-not-paths", "deny-not-paths", "allow-ports-when", "deny-not-ports-when"} {
		if decisions[name] == nil {
			t.Errorf("the matrix lacks the case %s", name)
		}
	}
}

func TestMatrixNamesWhatItOmits(t *testing.T) {
	// A part of the matrix is much quicker to plan.
	part := regexp.MustCompile(`(?m)^  name: conformance-(allow-own-ip|allow-source-ip|allow-hosts|jwt)$`)
	documents := slices.DeleteFunc(strings.Split(installedMatrix(istio.Newest), "---\n"), func(document string) bool {
		return strings.Contains(document, GeneratedResourceNamePrefix) && !part.MatchString(document)
	})
	const otherPolicies = "other policies of the waypoint"
	for _, test := range []struct {
		objects string
		options Options
		want    map[string]string // reasons by case; empty for none
	}{
		{
			objects: authentication("login, namespace: shop", onGateway+", jwtRules: ["+loginRule+"]"),
			options: Options{SourceIPIsGuess: true},
			want: map[string]string{
				"allow-accounts":  "not installed; it requires Istio 1.25",
				"allow-own-ip":    "--from",
				"allow-source-ip": "",
				"allow-hosts":     "",
				"jwt":             otherPolicies,
			},
		},
		{
			objects: rulePolicy("put, namespace: shop", onGateway+denyPut),
			options: Options{Version: istio.V124},
			want:    map[string]string{"allow-source-ip": "require Istio 1.31.4", "allow-hosts": otherPolicies, "jwt": ""},
		},
	} {
		test.options.ProbeServices = []string{"Service/shop/conformance-*"}
		_, p := planFor(t, strings.Join(documents, "---\n")+test.objects, test.options)
		reasons := map[string]string{}
		for _, omitted := range p.OmittedRequests {
			reasons[strings.TrimPrefix(omitted.Service, "Service/shop/conformance-")] += omitted.Reason
		}
		for name, want := range test.want {
			if got := reasons[name]; !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("%s is omitted because %q, want %q", name, got, want)
			}
		}
	}
}

// Each forged token must be the attack that it is named after.
func TestTokensOfMatrix(t *testing.T) {
	keys := newMatrixKeys()
	publicKey := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: testutil.Must(x509.MarshalPKIXPublicKey(keys.rsa.Public().Key))})
	for signature, want := range map[string]string{
		"":            "RS256 rsa valid",
		"ES256":       "ES256 ecdsa valid",
		"no key ID":   "RS256  valid",
		"wrong":       "RS256 rsa invalid",
		"copied":      "RS256 rsa of another token",
		"wrong ES256": "ES256 ecdsa invalid",
		"zero ES256":  "ES256 ecdsa zero",
		"empty":       "RS256 rsa empty",
		"none":        "none  empty",
		"HS256":       "HS256  HMAC with the public key",
		"other key":   "ES256 other of the key in the token",
	} {
		token := keys.sign(object{"sub": "bob"}, signature)
		parts := strings.Split(token, ".")
		var header struct {
			Alg, Kid string
			JWK      object
		}
		testutil.NoError(t, json.Unmarshal(testutil.Must(base64.RawURLEncoding.DecodeString(parts[0])), &header))
		mac := hmac.New(sha256.New, publicKey)
		mac.Write([]byte(parts[0] + "." + parts[1]))
		kind := "invalid"
		switch {
		case (&faultyProxy{keys: keys}).accepts(token):
			kind = "valid"
		case parts[2] == "":
			kind = "empty"
		case strings.Trim(parts[2], "A") == "":
			kind = "zero"
		case strings.HasSuffix(keys.sign(nil, ""), parts[2]):
			kind = "of another token"
		case parts[2] == base64.RawURLEncoding.EncodeToString(mac.Sum(nil)):
			kind = "HMAC with the public key"
		case header.JWK != nil:
			kind = "of the key in the token"
		}
		if got := header.Alg + " " + header.Kid + " " + kind; got != want {
			t.Errorf("the token with the signature %q is %q, want %q", signature, got, want)
		}
	}
}
