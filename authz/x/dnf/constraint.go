package dnf

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Dimension is an attribute of a request that tests can be about. Kind says which, Name which one of several.
type Dimension struct {
	Kind Kind
	Name string // of the header (in lower case), of the claim (nested ones as a][b), or filter[key]; else ""
}

// Kind of a dimension.
type Kind string

// The kinds of attributes, in the words of reports.
const (
	Source        Kind = "source" // the client's identity: trust domain, namespace, service account
	SourceIP      Kind = "source IP"
	RemoteIP      Kind = "remote IP"
	Token         Kind = "token" // issuer and subject of the JSON web token
	Claim         Kind = "claim"
	Method        Kind = "method"
	Host          Kind = "host"
	Path          Kind = "path"
	Port          Kind = "port"
	Header        Kind = "header"
	DestinationIP Kind = "destination IP"
	ServerName    Kind = "server name"
	Metadata      Kind = "metadata"
	Unknown       Kind = "unknown" // a condition on what is not an attribute
)

func (d Dimension) String() string {
	if d.Name == "" {
		return string(d.Kind)
	}
	return string(d.Kind) + " " + strings.ReplaceAll(d.Name, "][", ".")
}

// pairs of the positive and the negative field of a source and of an operation.
var (
	sourceFields = []fieldPair{
		{"principals", "notPrincipals", Source}, {"requestPrincipals", "notRequestPrincipals", Token},
		{"namespaces", "notNamespaces", Source}, {"serviceAccounts", "notServiceAccounts", Source},
		{"trustDomains", "notTrustDomains", Source}, {"ipBlocks", "notIpBlocks", SourceIP},
		{"remoteIpBlocks", "notRemoteIpBlocks", RemoteIP},
	}
	operationFields = []fieldPair{
		{"hosts", "notHosts", Host}, {"methods", "notMethods", Method}, {"paths", "notPaths", Path},
		{"ports", "notPorts", Port},
	}
)

type fieldPair struct {
	name, notName string
	kind          Kind
}

// SourceTests are the tests of one source that stands at a field.
func SourceConstraints(at string, s *securityv1beta1.Source) []Constraint {
	return fieldConstraints(at, s.ProtoReflect(), sourceFields)
}

// OperationTests are the tests of one operation that stands at a field.
func OperationConstraints(at string, o *securityv1beta1.Operation) []Constraint {
	return fieldConstraints(at, o.ProtoReflect(), operationFields)
}

// ConditionTests are the tests of the conditions of the rule that stands at a field.
func ConditionConstraints(at string, when []*securityv1beta1.Condition) []Constraint {
	var out []Constraint
	for i, c := range when {
		d := DimensionOf(c.GetKey())
		out = append(out, Constraint{
			Name: c.GetKey(), Dimension: d, HTTPOnly: d.IsHTTPOnly(), Values: c.GetValues(),
			NotValues: c.GetNotValues(),
			Field:     fmt.Sprintf("%s.when[%d].values", at, i), NotField: fmt.Sprintf("%s.when[%d].notValues", at, i),
		})
	}
	return out
}

func fieldConstraints(at string, m protoreflect.Message, pairs []fieldPair) []Constraint {
	var out []Constraint
	for _, p := range pairs {
		t := Constraint{
			Name: p.name, Dimension: Dimension{Kind: p.kind}, Field: at + "." + p.name, NotField: at + "." + p.notName,
			Values: stringListField(m, p.name), NotValues: stringListField(m, p.notName),
		}
		t.HTTPOnly = t.Dimension.IsHTTPOnly()
		if len(t.Values)+len(t.NotValues) > 0 {
			out = append(out, t)
		}
	}
	return out
}

func stringListField(m protoreflect.Message, field string) []string {
	var out []string
	list := m.Get(m.Descriptor().Fields().ByJSONName(field)).List()
	for i := range list.Len() {
		out = append(out, list.Get(i).String())
	}
	return out
}

// HTTP reports whether only HTTP requests have the attribute.
func (d Dimension) IsHTTPOnly() bool {
	switch d.Kind {
	case Token, Claim, Method, Host, Path, Header:
		return true
	}
	return false
}

// DimensionOf says which attribute a condition's key is about.
func DimensionOf(key string) Dimension {
	name, sub, _ := strings.Cut(key, "[")
	sub = strings.TrimSuffix(sub, "]")
	switch {
	case key == "source.principal", key == "source.namespace", key == "source.serviceAccount",
		key == "source.trustDomain":
		return Dimension{Kind: Source}
	case key == "source.ip":
		return Dimension{Kind: SourceIP}
	case key == "remote.ip":
		return Dimension{Kind: RemoteIP}
	case key == "request.auth.principal":
		return Dimension{Kind: Token}
	case key == "request.auth.audiences":
		return Dimension{Claim, "aud"}
	case key == "request.auth.presenter":
		return Dimension{Claim, "azp"}
	case name == "request.auth.claims" && (sub == "iss" || sub == "sub"):
		return Dimension{Kind: Token}
	case name == "request.auth.claims":
		return Dimension{Claim, sub}
	case name == "request.headers":
		switch sub = strings.ToLower(sub); sub {
		case ":method":
			return Dimension{Kind: Method}
		case ":path":
			return Dimension{Kind: Path}
		case ":authority", "host":
			return Dimension{Kind: Host}
		}
		return Dimension{Header, sub}
	case key == "destination.ip":
		return Dimension{Kind: DestinationIP}
	case key == "destination.port":
		return Dimension{Kind: Port}
	case key == "connection.sni":
		return Dimension{Kind: ServerName}
	case strings.HasPrefix(key, "experimental.envoy.filters."):
		return Dimension{Metadata, strings.TrimPrefix(name, "experimental.") + "[" + sub + "]"}
	}
	return Dimension{Unknown, key}
}

// Compile compiles tests, all of which have to hold, as they would be in an ALLOW policy of the namespace.
func Compile(tests []Constraint, namespace string, t istio.Target) (Matcher, error) {
	rule := &securityv1beta1.Rule{}
	source, operation := &securityv1beta1.Source{}, &securityv1beta1.Operation{}
	for _, test := range tests {
		if p, ok := findFieldPair(sourceFields, test); ok {
			rule.From = []*securityv1beta1.Rule_From{{Source: source}}
			setFieldPair(source.ProtoReflect(), p, test)
		} else if p, ok := findFieldPair(operationFields, test); ok {
			rule.To = []*securityv1beta1.Rule_To{{Operation: operation}}
			setFieldPair(operation.ProtoReflect(), p, test)
		} else {
			rule.When = append(rule.When,
				&securityv1beta1.Condition{Key: test.Name, Values: test.Values, NotValues: test.NotValues})
		}
	}
	return compileRule(namespace, rule, securityv1beta1.AuthorizationPolicy_ALLOW, t)
}

func findFieldPair(pairs []fieldPair, t Constraint) (fieldPair, bool) {
	for _, p := range pairs {
		if p.name == t.Name {
			return p, true
		}
	}
	return fieldPair{}, false
}

func setFieldPair(m protoreflect.Message, p fieldPair, t Constraint) {
	for field, values := range map[string][]string{p.name: t.Values, p.notName: t.NotValues} {
		if len(values) == 0 {
			continue
		}
		list := m.Mutable(m.Descriptor().Fields().ByJSONName(field)).List()
		for _, v := range values {
			list.Append(protoreflect.ValueOfString(v))
		}
	}
}

func serviceTargetRefs(name string) []*typev1beta1.PolicyTargetReference {
	return []*typev1beta1.PolicyTargetReference{{Kind: "Service", Name: name}}
}
