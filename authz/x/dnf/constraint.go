package dnf

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A Dimension is a request attribute that a [Constraint] can restrict. Kind is
// the type of attribute. Name distinguishes attributes of the same kind, such
// as different headers.
type Dimension struct {
	Kind Kind
	// Name is the header name in lower case, the claim name (a][b for a nested
	// claim), or filter[key] for metadata. It is empty for kinds that have only
	// one attribute.
	Name string
}

// A Kind is the type of request attribute that a [Dimension] refers to.
type Kind string

// The kinds of request attributes. The values appear in reports.
const (
	// Source is the client's identity: its trust domain, namespace and service
	// account.
	Source        Kind = "source"
	SourceIP      Kind = "source IP"
	RemoteIP      Kind = "remote IP"
	Token         Kind = "token" // issuer and subject of the JWT
	Claim         Kind = "claim"
	Method        Kind = "method"
	Host          Kind = "host"
	Path          Kind = "path"
	Port          Kind = "port"
	Header        Kind = "header"
	DestinationIP Kind = "destination IP"
	ServerName    Kind = "server name"
	Metadata      Kind = "metadata"
	Unknown       Kind = "unknown" // an unrecognized condition key
)

func (d Dimension) String() string {
	if d.Name == "" {
		return string(d.Kind)
	}
	return string(d.Kind) + " " + strings.ReplaceAll(d.Name, "][", ".")
}

// sourceFields and operationFields list the positive and negative fields of a
// rule's source and operation.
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

// SourceConstraints returns the constraints of the source s, whose field path
// in the policy is at.
func SourceConstraints(at string, s *securityv1beta1.Source) []Constraint {
	return fieldConstraints(at, s.ProtoReflect(), sourceFields)
}

// OperationConstraints returns the constraints of the operation o, whose field
// path in the policy is at.
func OperationConstraints(at string, o *securityv1beta1.Operation) []Constraint {
	return fieldConstraints(at, o.ProtoReflect(), operationFields)
}

// ConditionConstraints returns a constraint for each condition in when. The
// parameter at is the field path of the rule that contains the conditions.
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

// IsHTTPOnly reports whether only HTTP requests have the attribute d.
func (d Dimension) IsHTTPOnly() bool {
	switch d.Kind {
	case Token, Claim, Method, Host, Path, Header:
		return true
	}
	return false
}

// DimensionOf returns the request attribute that the condition key refers to.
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

// Compile returns a matcher for requests that satisfy all of the given
// constraints. The constraints are interpreted as in an ALLOW policy in
// namespace.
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
