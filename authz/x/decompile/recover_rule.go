package decompile

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/internal/peeraddress"
)

// A condition is one condition decoded from an Envoy RBAC policy, such as "the
// path is /a or /b". If negated is set, the request must match none of the
// values.
//
// Different AuthorizationPolicy attributes can compile to the same RBAC
// matcher, so the original attribute may be uncertain. The map has one entry
// for each candidate attribute, with the values as they would be written for
// it.
type condition struct {
	candidates map[string][]string
	negated    bool
}

func (c *condition) equal(j *condition) bool {
	return c.negated == j.negated && maps.EqualFunc(c.candidates, j.candidates, slices.Equal)
}

// operationFieldKeys and sourceFieldKeys list the fields of an operation and of
// a source in the order in which istiod emits them. Each field is identified by
// the key of the equivalent condition, if there is one.
var (
	operationFieldKeys = []string{hostsFieldKey, methodsFieldKey, pathsFieldKey, portConditionKey}
	sourceFieldKeys    = []string{
		"source.principal", "request.auth.principal", "source.serviceAccount", "source.trustDomain", "source.namespace",
		"remote.ip", "source.ip",
	}
)

// decompileRule converts an RBAC policy to an AuthorizationPolicy rule. The
// caller must verify that the rule compiles back to the same RBAC.
func decompileRule(p *rbacv3.Policy) (*securityv1beta1.Rule, error) {
	var tos, froms [][]condition
	for i, permission := range p.GetPermissions() {
		if permission.GetAndRules() == nil {
			return nil, fmt.Errorf("permissions[%d] is not an and_rules permission", i)
		}
		var matcherValues []condition
		for j, part := range permission.GetAndRules().GetRules() {
			it, any, err := parsePermission(part)
			if err != nil {
				return nil, fmt.Errorf("permissions[%d].and_rules.rules[%d]: %w", i, j, err)
			}
			if !any {
				matcherValues = append(matcherValues, it)
			}
		}
		tos = append(tos, matcherValues)
	}
	for i, principal := range p.GetPrincipals() {
		if principal.GetAndIds() == nil {
			return nil, fmt.Errorf("principals[%d] is not an and_ids principal", i)
		}
		var matcherValues []condition
		for j, part := range principal.GetAndIds().GetIds() {
			it, any, err := parsePrincipal(part)
			if err != nil {
				return nil, fmt.Errorf("principals[%d].and_ids.ids[%d]: %w", i, j, err)
			}
			if !any {
				matcherValues = append(matcherValues, it)
			}
		}
		froms = append(froms, matcherValues)
	}
	out := &securityv1beta1.Rule{}
	to, when, err := splitFieldsAndConditions(tos, operationFieldKeys)
	if err != nil {
		return nil, fmt.Errorf("permissions: %w", err)
	}
	from, more, err := splitFieldsAndConditions(froms, sourceFieldKeys)
	if err != nil {
		return nil, fmt.Errorf("principals: %w", err)
	}
	for _, fields := range to {
		out.To = append(out.To, &securityv1beta1.Rule_To{Operation: buildOperation(fields)})
	}
	for _, fields := range from {
		out.From = append(out.From, &securityv1beta1.Rule_From{Source: buildSource(fields)})
	}
	for _, it := range slices.Concat(when, more) {
		out.When = appendCondition(out.When, &it)
	}
	return out, nil
}

func parsePermission(p *rbacv3.Permission) (condition, bool, error) {
	not := false
	if p.GetAny() {
		return condition{}, true, nil
	}
	if n := p.GetNotRule(); n != nil {
		p = n
		not = true
	}
	rules := []*rbacv3.Permission{p} // a single matcher may hold all values
	if or := p.GetOrRules(); or != nil {
		rules = or.GetRules()
	}
	var matcherValues []attributeValues
	for _, part := range rules {
		// An experimental.envoy.filters key.
		if many := part.GetMetadata().GetValue().GetOrMatch(); many != nil && len(rules) == 1 {
			m := part.GetMetadata()
			path := metadataPath(m)
			for _, v := range many.GetValueMatchers() {
				value, ok := metadataValuePattern(v)
				matcherValues = append(matcherValues,
					singleEntry("experimental."+m.GetFilter()+"["+path[0]+"]", value,
						ok && len(path) == 1 && !m.GetInvert()))
			}
			continue
		}
		matcherValues = append(matcherValues, policyValuesFromPermission(part))
	}
	return mergeValuesIntoConstraint(matcherValues, not)
}

func parsePrincipal(p *rbacv3.Principal) (condition, bool, error) {
	p = peeraddress.Unguarded(p)
	not := false
	if p.GetAny() {
		return condition{}, true, nil
	}
	if n := p.GetNotId(); n != nil {
		p = n
		not = true
	}
	if m := peeraddress.Matcher(p); m != nil {
		it, err := parsePeerAddress(m, not)
		return it, false, err
	}
	ids := []*rbacv3.Principal{p} // a single matcher may hold all values
	if or := p.GetOrIds(); or != nil {
		ids = or.GetIds()
	}
	if len(ids) == 1 && ids[0].GetOrIds() != nil { // several request principals
		ids = ids[0].GetOrIds().GetIds()
	}
	if len(ids) == 1 && ids[0].GetMetadata() != nil {
		if key, list := policyValuesFromClaimMatcher(ids[0].GetMetadata()); key != "" {
			return condition{map[string][]string{key: list}, not}, false, nil
		}
	}
	var matcherValues []attributeValues
	for _, part := range ids {
		matcherValues = append(matcherValues, policyValuesFromPrincipal(part))
	}
	return mergeValuesIntoConstraint(matcherValues, not)
}

// parsePeerAddress converts the RBAC matcher m for the HBONE client's IP
// address to a source.ip condition. The matcher holds all of the condition's IP
// ranges.
//
// Set not if m is wrapped in a "not" rule. For actions other than ALLOW, istiod
// adds such a wrapper and also sets invert_match on m. The two negations cancel
// out.
func parsePeerAddress(m *matcherv3.AddressMatcher, not bool) (condition, error) {
	var matcherValues []attributeValues
	for _, r := range m.GetRanges() {
		value, ok := formatCIDR(&corev3.CidrRange{AddressPrefix: r.GetAddressPrefix(), PrefixLen: r.GetPrefixLen()})
		matcherValues = append(matcherValues, singleEntry("source.ip", value, ok))
	}
	it, _, err := mergeValuesIntoConstraint(matcherValues, not != m.GetInvertMatch())
	return it, err
}

// mergeValuesIntoConstraint combines the operands of one RBAC "or" rule into a
// single condition, such as "the path is /a or /b".
//
// Each element of matcherValues describes one operand. It lists the
// AuthorizationPolicy attributes that could have produced the operand, with
// their values. The result keeps the attributes that all operands have in
// common. It is an error if there are none.
func mergeValuesIntoConstraint(matcherValues []attributeValues, not bool) (condition, bool, error) {
	out := condition{map[string][]string{}, not}
	if len(matcherValues) > 0 {
		for key := range matcherValues[0] {
			var list []string
			for _, v := range matcherValues {
				if value, ok := v[key]; ok {
					list = append(list, value)
				}
			}
			if len(list) == len(matcherValues) {
				out.candidates[key] = list
			}
		}
	}
	if len(out.candidates) == 0 {
		return out, false, errors.New("cannot be expressed in an AuthorizationPolicy")
	}
	return out, false, nil
}

// splitFieldsAndConditions recovers the "when" conditions and the "to" or
// "from" entries of an AuthorizationPolicy rule from decoded RBAC. Each element
// of alternatives lists the constraints that were decoded for one entry. The
// result fields is nil if the rule has no entries.
//
// For each entry, istiod emits the entry's own fields in the order of
// fieldKeys, followed by the rule's "when" conditions. All lists therefore end
// with the same conditions. The function treats as few trailing constraints as
// possible as conditions, provided that the others are in the order of
// fieldKeys.
func splitFieldsAndConditions(
	alternatives [][]condition, fieldKeys []string,
) (fields []map[string]condition, when []condition, err error) {
	if len(alternatives) == 0 {
		return nil, nil, errors.New("none")
	}
	shared := len(alternatives[0])
	for _, a := range alternatives[1:] {
		n := 0
		for n < min(shared, len(a)) && a[len(a)-1-n].equal(&alternatives[0][len(alternatives[0])-1-n]) {
			n++
		}
		shared = n
	}
	for n := 0; n <= shared; n++ {
		fields, ok := []map[string]condition{}, true
		for _, a := range alternatives {
			f, fits := assignFields(a[:len(a)-n], fieldKeys)
			ok = ok && fits && (len(f) > 0 || len(alternatives) == 1)
			fields = append(fields, f)
		}
		first := alternatives[0]
		when = first[len(first)-n:]
		if !ok || slices.ContainsFunc(when, func(c condition) bool { return conditionKey(&c) == "" }) {
			continue
		}
		if len(fields) == 1 && len(fields[0]) == 0 {
			fields = nil
		}
		return fields, when, nil
	}
	return nil, nil, errors.New("the conditions are not in the order that istiod generates")
}

// assignFields determines which AuthorizationPolicy field produced each of the
// decoded RBAC constraints in items. It relies on istiod always emitting fields
// in the order of fieldKeys, and returns false if items is not in that order.
//
// The result is keyed by the elements of fieldKeys. The key of a negated field,
// such as notPaths, has the prefix "not ".
func assignFields(items []condition, fieldKeys []string) (map[string]condition, bool) {
	out, at := map[string]condition{}, 0
	for _, it := range items {
		found := false
		for ; at < 2*len(fieldKeys) && !found; at++ {
			slot := fieldKeys[at/2]
			if _, ok := it.candidates[slot]; ok && it.negated == (at%2 == 1) {
				if it.negated {
					slot = "not " + slot
				}
				out[slot] = it
				found = true
			}
		}
		if !found {
			return nil, false
		}
	}
	return out, true
}

// conditionKey returns the key, such as source.principal, with which the given
// constraint can be written as a "when" condition. It returns "" if there is
// none.
func conditionKey(it *condition) string {
	for _, key := range slices.Sorted(maps.Keys(it.candidates)) {
		if key != hostsFieldKey && key != methodsFieldKey && key != pathsFieldKey {
			return key
		}
	}
	return ""
}

// appendCondition appends the given constraint to list as a "when" condition. A
// negated constraint becomes the notValues of the previous condition if that
// condition has the same key and no notValues yet.
func appendCondition(list []*securityv1beta1.Condition, it *condition) []*securityv1beta1.Condition {
	key := conditionKey(it)
	if n := len(list); n > 0 && it.negated && list[n-1].Key == key && list[n-1].NotValues == nil {
		list[n-1].NotValues = it.candidates[key]
		return list
	}
	c := &securityv1beta1.Condition{Key: key, Values: it.candidates[key]}
	if it.negated {
		c.NotValues = c.Values
		c.Values = nil
	}
	return append(list, c)
}

func buildOperation(f map[string]condition) *securityv1beta1.Operation {
	get := func(slot string) []string { return f[slot].candidates[slot] }
	not := func(slot string) []string { return f["not "+slot].candidates[slot] }
	return &securityv1beta1.Operation{
		Hosts:      get(hostsFieldKey),
		NotHosts:   not(hostsFieldKey),
		Methods:    get(methodsFieldKey),
		NotMethods: not(methodsFieldKey),
		Paths:      get(pathsFieldKey),
		NotPaths:   not(pathsFieldKey),
		Ports:      get(portConditionKey),
		NotPorts:   not(portConditionKey),
	}
}

func buildSource(f map[string]condition) *securityv1beta1.Source {
	get := func(slot string) []string { return f[slot].candidates[slot] }
	not := func(slot string) []string { return f["not "+slot].candidates[slot] }
	return &securityv1beta1.Source{
		Principals:           get("source.principal"),
		NotPrincipals:        not("source.principal"),
		RequestPrincipals:    get("request.auth.principal"),
		NotRequestPrincipals: not("request.auth.principal"),
		ServiceAccounts:      get("source.serviceAccount"),
		NotServiceAccounts:   not("source.serviceAccount"),
		TrustDomains:         get("source.trustDomain"),
		NotTrustDomains:      not("source.trustDomain"),
		Namespaces:           get("source.namespace"),
		NotNamespaces:        not("source.namespace"),
		RemoteIpBlocks:       get("remote.ip"),
		NotRemoteIpBlocks:    not("remote.ip"),
		IpBlocks:             get("source.ip"),
		NotIpBlocks:          not("source.ip"),
	}
}
