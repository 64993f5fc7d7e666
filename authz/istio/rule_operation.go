package istio

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	uritemplatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// operationFields returns the fields of o, the operation of a "to" entry, in
// the order in which istiod generates them.
func (t *ruleTranslator) operationFields(path string, o *securityv1beta1.Operation) []ruleField[*rbacv3.Permission] {
	return []ruleField[*rbacv3.Permission]{
		{
			fieldPath:         path + ".hosts",
			values:            o.GetHosts(),
			notValues:         o.GetNotHosts(),
			httpOnly:          true,
			buildValueMatcher: hostPermission,
		},
		{
			fieldPath:         path + ".methods",
			values:            o.GetMethods(),
			notValues:         o.GetNotMethods(),
			httpOnly:          true,
			buildValueMatcher: t.methodPermission,
		},
		{
			fieldPath:         path + ".paths",
			values:            o.GetPaths(),
			notValues:         o.GetNotPaths(),
			httpOnly:          true,
			buildValueMatcher: pathPermission,
		},
		{
			fieldPath:         path + ".ports",
			values:            o.GetPorts(),
			notValues:         o.GetNotPorts(),
			buildValueMatcher: portPermission,
		},
	}
}

// translatePermissionCondition translates the "when" condition c if Envoy tests
// its attribute with an RBAC permission, as it does for destination.port or
// connection.sni. It returns false for any other attribute.
func translatePermissionCondition(
	path string, c *securityv1beta1.Condition,
) (f ruleField[*rbacv3.Permission], ok bool) {
	f = ruleField[*rbacv3.Permission]{fieldPath: path, values: c.GetValues(), notValues: c.GetNotValues()}
	key := c.GetKey()
	switch {
	case key == "destination.ip":
		f.buildValueMatcher = destinationIPPermission
	case key == "destination.port":
		f.buildValueMatcher = portPermission
	case key == "connection.sni":
		f.buildValueMatcher = func(v string) (*rbacv3.Permission, error) {
			return &rbacv3.Permission{
				Rule: &rbacv3.Permission_RequestedServerName{RequestedServerName: wildcardMatcher(v)},
			}, nil
		}
	case strings.HasPrefix(key, "experimental.envoy.filters."):
		f.buildListMatcher = func(values []string) (*rbacv3.Permission, error) {
			filter, name, ok := strings.Cut(strings.TrimSuffix(strings.TrimPrefix(key, "experimental."), "]"), "[")
			if !ok {
				return nil, fmt.Errorf("invalid key %q: expected experimental.envoy.filters.<filter>[<key>]", key)
			}
			return &rbacv3.Permission{
				Rule: &rbacv3.Permission_Metadata{
					Metadata: metadataMatcher(filter, []string{name}, filterMetadataMatcher(values)),
				},
			}, nil
		}
	default:
		return f, false
	}
	return f, true
}

// filterMetadataMatcher converts the values of a policy condition to an Envoy
// matcher for filter metadata. The matcher succeeds if any of the values
// matches. The value "a" matches the metadata string "a". The value "[a]"
// matches a metadata list that contains "a".
func filterMetadataMatcher(values []string) *matcherv3.ValueMatcher {
	var list []*matcherv3.ValueMatcher
	for _, v := range values {
		if strings.HasPrefix(v, "[") && strings.HasSuffix(v, "]") {
			list = append(list, listElementMatcher(wildcardValueMatcher(strings.Trim(v, "[]"))))
		} else {
			list = append(list, wildcardValueMatcher(v))
		}
	}
	return orValueMatcher(list)
}

func hostPermission(v string) (*rbacv3.Permission, error) {
	// Host names are case-insensitive (RFC 9110, section 4.2.3).
	return &rbacv3.Permission{Rule: &rbacv3.Permission_Header{Header: withIgnoreCase(headerMatcher(":authority", v))}},
		nil
}

func (t *ruleTranslator) methodPermission(v string) (*rbacv3.Permission, error) {
	m := headerMatcher(":method", v)
	if t.target.Version.ignoresMethodCase() {
		m = withIgnoreCase(m)
	}
	return &rbacv3.Permission{Rule: &rbacv3.Permission_Header{Header: m}}, nil
}

// isPathTemplate reports whether the path v is a template, as opposed to a
// value with a wildcard at one end.
func isPathTemplate(v string) bool { return strings.Contains(v, "{*}") || strings.Contains(v, "{**}") }

// toEnvoyTemplate converts an Istio path template to Envoy's syntax by removing
// the braces around wildcards.
func toEnvoyTemplate(v string) string {
	return strings.NewReplacer("{*}", "*", "{**}", "**").Replace(v)
}

func pathPermission(v string) (*rbacv3.Permission, error) {
	if isPathTemplate(v) {
		a, err := anypb.New(&uritemplatev3.UriTemplateMatchConfig{PathTemplate: toEnvoyTemplate(v)})
		if err != nil {
			return nil, err
		}
		return &rbacv3.Permission{
			Rule: &rbacv3.Permission_UriTemplate{
				UriTemplate: &corev3.TypedExtensionConfig{Name: "uri-template", TypedConfig: a},
			},
		}, nil
	}
	return &rbacv3.Permission{
		Rule: &rbacv3.Permission_UrlPath{
			UrlPath: &matcherv3.PathMatcher{Rule: &matcherv3.PathMatcher_Path{Path: wildcardMatcher(v)}},
		},
	}, nil
}

func portPermission(v string) (*rbacv3.Permission, error) {
	n, err := strconv.ParseUint(v, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("invalid port %q: must be between 0 and 65535", v)
	}
	return &rbacv3.Permission{Rule: &rbacv3.Permission_DestinationPort{DestinationPort: uint32(n)}}, nil
}

func destinationIPPermission(v string) (*rbacv3.Permission, error) {
	c, err := parseCIDR(v)
	if err != nil {
		return nil, err
	}
	return &rbacv3.Permission{Rule: &rbacv3.Permission_DestinationIp{DestinationIp: c}}, nil
}

// parseCIDR parses an IP address or a CIDR range. The zone of an address is
// dropped.
func parseCIDR(v string) (*corev3.CidrRange, error) {
	var p netip.Prefix
	var err error
	if strings.Contains(v, "/") {
		p, err = netip.ParsePrefix(v)
	} else {
		var a netip.Addr
		a, err = netip.ParseAddr(v)
		p = netip.PrefixFrom(a, a.BitLen())
	}
	if err != nil {
		return nil, fmt.Errorf("%q is not an IP address or a CIDR range such as 10.0.0.0/8", v)
	}
	return &corev3.CidrRange{AddressPrefix: p.Addr().String(), PrefixLen: wrapperspb.UInt32(uint32(p.Bits()))}, nil
}

// withIgnoreCase makes the string match of m case-insensitive and returns m.
func withIgnoreCase(m *routev3.HeaderMatcher) *routev3.HeaderMatcher {
	if s := m.GetStringMatch(); s != nil {
		s.IgnoreCase = true
	}
	return m
}

// headerMatcher returns a matcher for the value v of the named header. The
// value "*" matches if the header is present.
func headerMatcher(name, v string) *routev3.HeaderMatcher {
	if v == "*" {
		return &routev3.HeaderMatcher{
			Name:                 name,
			HeaderMatchSpecifier: &routev3.HeaderMatcher_PresentMatch{PresentMatch: true},
		}
	}
	return &routev3.HeaderMatcher{
		Name:                 name,
		HeaderMatchSpecifier: &routev3.HeaderMatcher_StringMatch{StringMatch: wildcardMatcher(v)},
	}
}
