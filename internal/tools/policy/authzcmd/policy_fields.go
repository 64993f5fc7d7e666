package authzcmd

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// A listValuedRuleField is a field of an AuthorizationPolicy rule that holds a
// list of values.
type listValuedRuleField struct {
	// path is the field's path relative to the rule, such as
	// to[0].operation.methods.
	path string
	// requestAttribute is the display name of the request attribute that the
	// field matches. It is "source principal" for all fields that match the
	// client's identity.
	requestAttribute string
	values           []string
}

// ruleFields returns the non-empty fields of r.
func ruleFields(r *securityv1beta1.Rule) []listValuedRuleField {
	var out []listValuedRuleField
	add := func(path, attribute string, values []string) {
		if len(values) > 0 {
			out = append(out, listValuedRuleField{path, attribute, values})
		}
	}
	for i, from := range r.GetFrom() {
		at, s := fmt.Sprintf("from[%d].source.", i), from.GetSource()
		add(at+"principals", "source principal", s.GetPrincipals())
		add(at+"notPrincipals", "source principal", s.GetNotPrincipals())
		add(at+"namespaces", "source principal", s.GetNamespaces())
		add(at+"notNamespaces", "source principal", s.GetNotNamespaces())
		add(at+"serviceAccounts", "source principal", s.GetServiceAccounts())
		add(at+"notServiceAccounts", "source principal", s.GetNotServiceAccounts())
		add(at+"trustDomains", "source principal", s.GetTrustDomains())
		add(at+"notTrustDomains", "source principal", s.GetNotTrustDomains())
		add(at+"ipBlocks", "source IP", s.GetIpBlocks())
		add(at+"notIpBlocks", "source IP", s.GetNotIpBlocks())
		add(at+"remoteIpBlocks", "remote IP", s.GetRemoteIpBlocks())
		add(at+"notRemoteIpBlocks", "remote IP", s.GetNotRemoteIpBlocks())
		add(at+"requestPrincipals", "JWT issuer", s.GetRequestPrincipals())
		add(at+"requestPrincipals", "JWT subject", s.GetRequestPrincipals())
		add(at+"notRequestPrincipals", "JWT issuer", s.GetNotRequestPrincipals())
		add(at+"notRequestPrincipals", "JWT subject", s.GetNotRequestPrincipals())
	}
	for i, to := range r.GetTo() {
		at, o := fmt.Sprintf("to[%d].operation.", i), to.GetOperation()
		add(at+"methods", "method", o.GetMethods())
		add(at+"notMethods", "method", o.GetNotMethods())
		add(at+"paths", "path", o.GetPaths())
		add(at+"notPaths", "path", o.GetNotPaths())
		add(at+"hosts", "host", o.GetHosts())
		add(at+"notHosts", "host", o.GetNotHosts())
		add(at+"ports", "port", o.GetPorts())
		add(at+"notPorts", "port", o.GetNotPorts())
	}
	for i, when := range r.GetWhen() {
		for _, name := range conditionAttributes(when.GetKey()) {
			at := fmt.Sprintf("when[%d].", i)
			add(at+"values", name, when.GetValues())
			add(at+"notValues", name, when.GetNotValues())
		}
	}
	return out
}

// conditionAttributes returns the display names of the request attributes that
// a "when" condition with the given key matches.
func conditionAttributes(key string) []string {
	switch key {
	case "source.principal", "source.namespace", "source.serviceAccount", "source.trustDomain":
		return []string{"source principal"}
	case "source.ip":
		return []string{"source IP"}
	case "remote.ip":
		return []string{"remote IP"}
	case "destination.ip":
		return []string{"destination IP"}
	case "destination.port":
		return []string{"port"}
	case "connection.sni":
		return []string{"SNI"}
	case "request.auth.principal":
		return []string{"JWT issuer", "JWT subject"}
	case "request.auth.audiences":
		return []string{"JWT audience"}
	case "request.auth.presenter":
		return []string{"JWT presenter"}
	}
	inner := func(prefix string) (string, bool) {
		s, ok := strings.CutPrefix(key, prefix+"[")
		return strings.ReplaceAll(strings.TrimSuffix(s, "]"), "][", "."), ok
	}
	if name, ok := inner("request.headers"); ok {
		return []string{
			reasontext.AttributeName("header " + name), reasontext.AttributeName("header " + strings.ToLower(name)),
		}
	}
	if name, ok := inner("request.auth.claims"); ok {
		return []string{reasontext.AttributeName("metadata envoy.filters.http.jwt_authn payload." + name)}
	}
	if rest, ok := strings.CutPrefix(key, "experimental."); ok {
		filter, name, _ := strings.Cut(strings.TrimSuffix(rest, "]"), "[")
		return []string{reasontext.AttributeName("metadata " + filter + " " + name)}
	}
	return nil
}

// fieldPathsForAttribute finds the fields of the policy rule r that test a
// request attribute. It returns their paths, such as to[0].operation.methods
// for the method.
//
// expectedValue is the text that describes the condition's expected values. If
// it mentions a value from some of those fields, only those fields are
// returned.
func fieldPathsForAttribute(r *securityv1beta1.Rule, attribute, expectedValue string) []string {
	var all, exact []string
	for _, f := range ruleFields(r) {
		if f.requestAttribute != attribute {
			continue
		}
		all = append(all, f.path)
		if slices.ContainsFunc(f.values, func(v string) bool {
			return strings.Contains(expectedValue, strconv.Quote(v)) ||
				(strings.Contains(expectedValue, v) && isAddressAttribute(attribute))
		}) {
			exact = append(exact, f.path)
		}
	}
	if len(exact) > 0 {
		return slices.Compact(exact)
	}
	return slices.Compact(all)
}

// isAddressAttribute reports whether attribute is an IP address or a port,
// whose values appear in messages without quotes.
func isAddressAttribute(attribute string) bool {
	return strings.HasSuffix(attribute, "IP") || attribute == "port"
}
