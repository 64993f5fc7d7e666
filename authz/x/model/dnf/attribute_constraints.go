package dnf

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A RequestAttribute is an attribute that a [Constraint] can restrict. Kind is
// the type of attribute. Name distinguishes attributes of the same kind, such
// as different headers.
type RequestAttribute struct {
	Kind AttributeKind
	// Name is the header name in lower case, the claim name (a][b for a nested
	// claim), or filter[key] for metadata. It is empty for kinds that have only
	// one attribute.
	Name string
}

// An AttributeKind is the type of a [RequestAttribute], such as a path or a
// header.
type AttributeKind string

// The kinds of request attributes. The values appear in reports.
const (
	// Source is the client's identity: its trust domain, namespace and service
	// account.
	Source        AttributeKind = "source"
	SourceIP      AttributeKind = "source IP"
	RemoteIP      AttributeKind = "remote IP"
	Token         AttributeKind = "token" // issuer and subject of the JWT
	Claim         AttributeKind = "claim"
	Method        AttributeKind = "method"
	Host          AttributeKind = "host"
	Path          AttributeKind = "path"
	Port          AttributeKind = "port"
	Header        AttributeKind = "header"
	DestinationIP AttributeKind = "destination IP"
	ServerName    AttributeKind = "server name"
	Metadata      AttributeKind = "metadata"
	Unknown       AttributeKind = "unknown" // an unrecognized condition key
)

func (a RequestAttribute) String() string {
	if a.Name == "" {
		return string(a.Kind)
	}
	return string(a.Kind) + " " + strings.ReplaceAll(a.Name, "][", ".")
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
	name, negatedName string
	testedAttribute   AttributeKind
}

// ExtractSourceConstraints returns the constraints of the rule source s.
// fieldPath is the path of s in the policy.
func ExtractSourceConstraints(fieldPath string, s *securityv1beta1.Source) []Constraint {
	return fieldConstraints(fieldPath, s.ProtoReflect(), sourceFields)
}

// ExtractOperationConstraints returns the constraints of the rule operation o.
// fieldPath is the path of o in the policy.
func ExtractOperationConstraints(fieldPath string, o *securityv1beta1.Operation) []Constraint {
	return fieldConstraints(fieldPath, o.ProtoReflect(), operationFields)
}

// WhenConstraints returns one constraint for each of a rule's "when"
// conditions. fieldPath is the path of the rule in the policy.
func WhenConstraints(fieldPath string, when []*securityv1beta1.Condition) []Constraint {
	var out []Constraint
	for i, c := range when {
		a := AttributeForConditionKey(c.GetKey())
		out = append(out, Constraint{
			Name:          c.GetKey(),
			Attribute:     a,
			HTTPOnly:      a.IsHTTPOnly(),
			Values:        c.GetValues(),
			NotValues:     c.GetNotValues(),
			FieldPath:     fmt.Sprintf("%s.when[%d].values", fieldPath, i),
			NotValuesPath: fmt.Sprintf("%s.when[%d].notValues", fieldPath, i),
		})
	}
	return out
}

func fieldConstraints(fieldPath string, m protoreflect.Message, pairs []fieldPair) []Constraint {
	var out []Constraint
	for _, p := range pairs {
		t := Constraint{
			Name:          p.name,
			Attribute:     RequestAttribute{Kind: p.testedAttribute},
			FieldPath:     fieldPath + "." + p.name,
			NotValuesPath: fieldPath + "." + p.negatedName,
			Values:        stringListField(m, p.name),
			NotValues:     stringListField(m, p.negatedName),
		}
		t.HTTPOnly = t.Attribute.IsHTTPOnly()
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

// IsHTTPOnly reports whether only HTTP requests have the attribute a.
func (a RequestAttribute) IsHTTPOnly() bool {
	switch a.Kind {
	case Token, Claim, Method, Host, Path, Header:
		return true
	}
	return false
}

// AttributeForConditionKey returns the request attribute that the condition key
// refers to.
func AttributeForConditionKey(key string) RequestAttribute {
	name, sub, _ := strings.Cut(key, "[")
	sub = strings.TrimSuffix(sub, "]")
	switch {
	case key == "source.principal", key == "source.namespace", key == "source.serviceAccount",
		key == "source.trustDomain":
		return RequestAttribute{Kind: Source}
	case key == "source.ip":
		return RequestAttribute{Kind: SourceIP}
	case key == "remote.ip":
		return RequestAttribute{Kind: RemoteIP}
	case key == "request.auth.principal":
		return RequestAttribute{Kind: Token}
	case key == "request.auth.audiences":
		return RequestAttribute{Claim, "aud"}
	case key == "request.auth.presenter":
		return RequestAttribute{Claim, "azp"}
	case name == "request.auth.claims" && (sub == "iss" || sub == "sub"):
		return RequestAttribute{Kind: Token}
	case name == "request.auth.claims":
		return RequestAttribute{Claim, sub}
	case name == "request.headers":
		sub = strings.ToLower(sub)
		switch sub {
		case ":method":
			return RequestAttribute{Kind: Method}
		case ":path":
			return RequestAttribute{Kind: Path}
		case ":authority", "host":
			return RequestAttribute{Kind: Host}
		}
		return RequestAttribute{Header, sub}
	case key == "destination.ip":
		return RequestAttribute{Kind: DestinationIP}
	case key == "destination.port":
		return RequestAttribute{Kind: Port}
	case key == "connection.sni":
		return RequestAttribute{Kind: ServerName}
	case strings.HasPrefix(key, "experimental.envoy.filters."):
		return RequestAttribute{Metadata, strings.TrimPrefix(name, "experimental.") + "[" + sub + "]"}
	}
	return RequestAttribute{Unknown, key}
}

// CompileConstraints returns a matcher for requests that satisfy all of the
// given constraints. The constraints are interpreted as in an ALLOW policy in
// namespace.
func CompileConstraints(tests []Constraint, namespace string, t istio.Target) (Matcher, error) {
	rule := &securityv1beta1.Rule{}
	source, operation := &securityv1beta1.Source{}, &securityv1beta1.Operation{}
	for _, test := range tests {
		if p, ok := constraintField(sourceFields, test); ok {
			rule.From = []*securityv1beta1.Rule_From{{Source: source}}
			setValues(source.ProtoReflect(), p, test)
		} else if p, ok := constraintField(operationFields, test); ok {
			rule.To = []*securityv1beta1.Rule_To{{Operation: operation}}
			setValues(operation.ProtoReflect(), p, test)
		} else {
			rule.When = append(rule.When,
				&securityv1beta1.Condition{
					Key:       test.Name,
					Values:    test.Values,
					NotValues: test.NotValues,
				})
		}
	}
	return compileRule(namespace, rule, securityv1beta1.AuthorizationPolicy_ALLOW, t)
}

func constraintField(pairs []fieldPair, t Constraint) (fieldPair, bool) {
	for _, p := range pairs {
		if p.name == t.Name {
			return p, true
		}
	}
	return fieldPair{}, false
}

func setValues(m protoreflect.Message, p fieldPair, t Constraint) {
	for field, values := range map[string][]string{p.name: t.Values, p.negatedName: t.NotValues} {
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
