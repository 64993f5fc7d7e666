package istio

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	securityv1beta1 "istio.io/api/security/v1beta1"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// fixtureProxySettings holds the "target" section of a fixture, which overrides
// the default Target.
type fixtureProxySettings struct {
	Version, WaypointNamespace string
	TrustDomains               []string
	Unvalidated                bool
	Providers                  []json.RawMessage // entries of meshConfig.extensionProviders
	Hosts                      map[string][]string
	MultipleProviders          bool
	JWKS                       map[string]string // fetchable documents, by URI
	JWKSFetch                  JWKSFetch
	Workload                   *Workload // an ambient pod, instead of the waypoint
}

func (s fixtureProxySettings) toTarget(t *testing.T) Target {
	t.Helper()
	v, err := ParseVersion(s.Version)
	testutil.NoError(t, err)
	out := Target{
		Version:           v,
		Gateway:           Object{Namespace: "default", Name: "waypoint"},
		Objects:           []Object{{Kind: "Service", Namespace: "default", Name: "helloworld"}},
		TrustDomains:      s.TrustDomains,
		Unvalidated:       s.Unvalidated,
		Hosts:             s.Hosts,
		MultipleProviders: s.MultipleProviders,
		JWKSFetch:         s.JWKSFetch,
	}
	if s.WaypointNamespace != "" {
		out.Gateway.Namespace = s.WaypointNamespace
	}
	for _, raw := range s.Providers {
		p := &extensionProvider{}
		testutil.NoError(t, protojson.Unmarshal(raw, p))
		out.Providers = append(out.Providers, p)
	}
	if s.Workload != nil {
		s.Workload.Mode = Ambient
		out.Gateway = Object{}
		out.Objects = nil
		out.Workload = s.Workload
	}
	if s.JWKS != nil {
		out.JWKS = func(uri string) (string, error) {
			if body, ok := s.JWKS[uri]; ok {
				return body, nil
			}
			return "", fmt.Errorf("GET %s: 404", uri)
		}
	}
	return out
}

// TestFixtures runs the fixtures in testdata. Each fixture starts with a
// description. The "target" section holds settings, and the "policies" section
// holds a YAML stream of AuthorizationPolicy and RequestAuthentication objects.
// The "http", "tcp" and "jwt" sections are the expected output.
func TestFixtures(t *testing.T) {
	golden.RunFiles(t, "testdata/*.txt", func(t *testing.T, text string) string {
		in := golden.Parse(text)
		var s fixtureProxySettings
		testutil.NoError(t, yaml.UnmarshalStrict([]byte(in.Text("target")), &s))
		tgt := s.toTarget(t)
		policies, authentications := parsePolicies(t, in.Text("policies"))
		var out strings.Builder
		out.WriteString(in.Description)
		if in.Text("target") != "" {
			out.WriteString("-- target --\n" + in.Text("target"))
		}
		out.WriteString("-- policies --\n" + in.Text("policies"))
		if len(policies) > 0 {
			for _, layer := range []string{"http", "tcp"} {
				tgt.TCP = layer == "tcp"
				fmt.Fprintf(&out, "-- %s --\n%s", layer, renderRules(t, policies, tgt))
			}
		}
		if len(authentications) > 0 {
			tgt.TCP = false
			fmt.Fprintf(&out, "-- jwt --\n%s", renderJWT(t, authentications, tgt))
		}
		return out.String()
	})
}

// renderRules compiles policies for tgt and returns the resulting filters,
// skipped policies and notes in fixture format. It also checks that the rules
// compile to an authz.Chain.
func renderRules(t *testing.T, policies []Policy, tgt Target) string {
	t.Helper()
	rules, err := Compile(policies, tgt)
	if err != nil {
		return "error: " + strings.ReplaceAll(err.Error(), "\n", "\nerror: ") + "\n"
	}
	if _, err := rules.Chain(); err != nil {
		t.Errorf("Chain() failed for the compiled rules: %v", err)
	}
	var out strings.Builder
	if tgt.TCP {
		for _, f := range rules.NetworkFilters() {
			writeFilter(t, &out, f.GetName(), f.GetTypedConfig())
		}
	} else {
		for _, f := range rules.HTTPFilters() {
			writeFilter(t, &out, f.GetName(), f.GetTypedConfig())
		}
	}
	for _, s := range rules.Skipped {
		out.WriteString("skipped: " + s.String() + "\n")
	}
	for _, n := range rules.Notes {
		out.WriteString("note: " + n.String() + "\n")
	}
	return out.String()
}

func renderJWT(t *testing.T, objects []RequestAuthentication, tgt Target) string {
	t.Helper()
	a, err := Authenticate(objects, tgt)
	if err != nil {
		return "error: " + strings.ReplaceAll(err.Error(), "\n", "\nerror: ") + "\n"
	}
	var out strings.Builder
	if f := a.HTTPFilter(); f != nil {
		writeFilter(t, &out, f.GetName(), f.GetTypedConfig())
	}
	for _, s := range a.Skipped {
		out.WriteString("skipped: " + s.String() + "\n")
	}
	for _, n := range a.Notes {
		out.WriteString("note: " + n.String() + "\n")
	}
	return out.String()
}

func writeFilter(t *testing.T, out *strings.Builder, name string, config *anypb.Any) {
	t.Helper()
	m, err := config.UnmarshalNew()
	testutil.NoError(t, err)
	raw, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	testutil.NoError(t, err)
	var pretty bytes.Buffer
	if err := json.Indent(&pretty, raw, "", " "); err != nil { // protojson randomizes its spacing
		t.Fatal(err)
	}
	out.WriteString(name + " " + pretty.String() + "\n")
}

func parsePolicies(t testing.TB, text string) (policies []Policy, authentications []RequestAuthentication) {
	t.Helper()
	for _, doc := range strings.Split(text, "\n---\n") {
		var o struct {
			Kind     string
			Metadata struct {
				Name, Namespace string
				Annotations     map[string]string
			}
			Spec json.RawMessage
		}
		testutil.NoError(t, yaml.Unmarshal([]byte(doc), &o))
		ns := o.Metadata.Namespace
		if ns == "" {
			ns = "default"
		}
		var spec proto.Message
		if o.Kind == "RequestAuthentication" {
			a := RequestAuthentication{
				Namespace: ns,
				Name:      o.Metadata.Name,
				Spec:      &securityv1beta1.RequestAuthentication{},
			}
			authentications = append(authentications, a)
			spec = a.Spec
		} else {
			p := Policy{
				Namespace:   ns,
				Name:        o.Metadata.Name,
				Annotations: o.Metadata.Annotations,
				Spec:        &securityv1beta1.AuthorizationPolicy{},
			}
			policies = append(policies, p)
			spec = p.Spec
		}
		if len(o.Spec) > 0 {
			testutil.NoError(t, protojson.Unmarshal(o.Spec, spec))
		}
	}
	return policies, authentications
}
