package rbac

import (
	"errors"
	"fmt"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	uritemplatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"

	"github.com/gowaypoint/gowaypoint/authz"
)

func translatePermission(p *rbacv3.Permission, l rbacFilterKind) (authz.Clause, error) {
	switch rule := p.GetRule().(type) {
	case *rbacv3.Permission_AndRules:
		parts, err := translateClauseList("and_rules.rules", rule.AndRules.GetRules(), l, translatePermission)
		return authz.And(parts), err
	case *rbacv3.Permission_OrRules:
		parts, err := translateClauseList("or_rules.rules", rule.OrRules.GetRules(), l, translatePermission)
		return authz.Or(parts), err
	case *rbacv3.Permission_NotRule:
		inner, err := translatePermission(rule.NotRule, l)
		return &authz.Not{Clause: inner}, wrapFieldError("not_rule", err)
	case *rbacv3.Permission_Any:
		return translateMatchAny(rule.Any)
	case *rbacv3.Permission_Header:
		return translateHTTPOnlyMatcher("header", l, rule.Header, translateHeaderMatcher)
	case *rbacv3.Permission_UrlPath:
		c, err := translatePathMatcher(rule.UrlPath)
		return c, wrapFieldError("url_path", err)
	case *rbacv3.Permission_UriTemplate:
		c, err := translateURITemplate(rule.UriTemplate)
		return c, wrapFieldError("uri_template", err)
	case *rbacv3.Permission_DestinationIp:
		c, err := translateIPRange(authz.DestinationIP, rule.DestinationIp)
		return c, wrapFieldError("destination_ip", err)
	case *rbacv3.Permission_DestinationPort:
		return &authz.DestinationPort{From: rule.DestinationPort, To: rule.DestinationPort + 1}, nil
	case *rbacv3.Permission_DestinationPortRange:
		c, err := translatePortRange(rule.DestinationPortRange)
		return c, wrapFieldError("destination_port_range", err)
	case *rbacv3.Permission_RequestedServerName:
		pattern, err := translateStringMatcher(rule.RequestedServerName)
		return &authz.ServerName{Pattern: pattern}, wrapFieldError("requested_server_name", err)
	case *rbacv3.Permission_Metadata:
		c, err := translateMetadataMatcher(rule.Metadata, authz.DynamicMetadata)
		return c, wrapFieldError("metadata", err)
	case *rbacv3.Permission_SourcedMetadata:
		c, err := translateSourcedMetadata(rule.SourcedMetadata)
		return c, wrapFieldError("sourced_metadata", err)
	case *rbacv3.Permission_Matcher:
		// The only such extension is upstream_ip_port, which needs the upstream
		// endpoint before one has been chosen.
		return nil, unsupportedFieldError("matcher", "extension "+rule.Matcher.GetTypedConfig().GetTypeUrl())
	}
	return nil, errors.New("rule: missing or unsupported type")
}

func translateMatchAny(set bool) (authz.Clause, error) {
	if !set {
		return nil, wrapFieldError("any", errors.New("must be true"))
	}
	return authz.Always{}, nil
}

// translateHTTPOnlyMatcher converts m, a matcher on HTTP headers, to a clause
// by calling the function compile. Like Envoy, it rejects the matcher in a
// network filter.
func translateHTTPOnlyMatcher[M any](
	field string, l rbacFilterKind, m M, compile func(M) (authz.Clause, error),
) (authz.Clause, error) {
	if l == networkLayer {
		return nil, unsupportedFieldError(field, "headers are not available in a network filter")
	}
	c, err := compile(m)
	return c, wrapFieldError(field, err)
}

// translatePortRange translates a half-open port range and enforces the same
// bounds as Envoy.
func translatePortRange(r *typev3.Int32Range) (authz.Clause, error) {
	from, to := r.GetStart(), r.GetEnd()
	if from < 0 || to > 65536 || from >= to {
		return nil, fmt.Errorf("invalid port range [%d, %d)", from, to)
	}
	return &authz.DestinationPort{From: uint32(from), To: uint32(to)}, nil
}

func translateURITemplate(ext *corev3.TypedExtensionConfig) (authz.Clause, error) {
	var config uritemplatev3.UriTemplateMatchConfig
	if !ext.GetTypedConfig().MessageIs(&config) {
		return nil, unknownExtensionError(ext.GetTypedConfig())
	}
	if err := unpackExtension(ext.GetTypedConfig(), &config); err != nil {
		return nil, err
	}
	t, err := authz.ParseTemplate(config.GetPathTemplate())
	return &authz.URITemplate{Template: t}, err
}
