package lint

import (
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// canonicalFieldName returns the name of t, with condition keys mapped to the
// equivalent source field. For example, source.principal becomes "principals".
func canonicalFieldName(t *dnf.Constraint) string {
	switch t.Name {
	case "source.principal":
		return "principals"
	case "source.namespace":
		return "namespaces"
	case "source.serviceAccount":
		return "serviceAccounts"
	case "source.trustDomain":
		return "trustDomains"
	case "request.auth.principal":
		return "requestPrincipals"
	}
	return t.Name
}

// isSingleValuedAttribute reports whether a request has at most one value for
// a. For example, a header can be repeated and a claim can be a list.
func isSingleValuedAttribute(a dnf.RequestAttribute) bool {
	switch a.Kind {
	case dnf.Header, dnf.Claim, dnf.Metadata, dnf.Unknown:
		return false
	}
	return true
}

// serviceAccountNamespace returns the namespace of account, a value of the field
// serviceAccounts of a policy in policyNamespace.
func serviceAccountNamespace(account, policyNamespace string) string {
	if namespace, _, ok := strings.Cut(account, "/"); ok {
		return namespace
	}
	return policyNamespace
}

func parseCIDRPair(a, b string) (p, q netip.Prefix, ok bool) {
	p, okA := parseCIDR(a)
	q, okB := parseCIDR(b)
	return p, q, okA && okB
}

func parseCIDR(s string) (netip.Prefix, bool) {
	if a, err := netip.ParseAddr(s); err == nil {
		return netip.PrefixFrom(a, a.BitLen()), true
	}
	p, err := netip.ParsePrefix(s)
	return p.Masked(), err == nil
}

func allMatch[T any](list []T, f func(T) bool) bool {
	for _, v := range list {
		if !f(v) {
			return false
		}
	}
	return true
}
