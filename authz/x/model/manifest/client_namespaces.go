package manifest

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// addClientNamespaces adds to patterns the namespaces of the clients that p names. A client
// has a namespace only if it is in the mesh, so the author of p takes it to be there.
func addClientNamespaces(patterns map[string]bool, p *istio.Policy) {
	add := func(key string, values, notValues []string) {
		for _, value := range slices.Concat(values, notValues) {
			if namespace := namespaceInValue(key, value); strings.Trim(namespace, "*") != "" {
				patterns[namespace] = true
			}
		}
	}
	for _, rule := range p.Spec.GetRules() {
		for _, from := range rule.GetFrom() {
			s := from.GetSource()
			add("source.namespace", s.GetNamespaces(), s.GetNotNamespaces())
			add("source.principal", s.GetPrincipals(), s.GetNotPrincipals())
			add("source.serviceAccount", s.GetServiceAccounts(), s.GetNotServiceAccounts())
		}
		for _, c := range rule.GetWhen() {
			add(c.GetKey(), c.GetValues(), c.GetNotValues())
		}
	}
}

// namespaceInValue returns the namespace in a value of the condition key, or "" if it has none.
func namespaceInValue(key, value string) string {
	switch key {
	case "source.namespace":
		return value
	case "source.principal":
		_, rest, _ := strings.Cut(value, "/ns/")
		namespace, _, _ := strings.Cut(rest, "/")
		return namespace
	case "source.serviceAccount":
		if namespace, _, ok := strings.Cut(value, "/"); ok {
			return namespace
		}
	}
	return ""
}

// namesNamespace reports whether one of patterns, which may start or end with "*", matches name.
func namesNamespace(patterns map[string]bool, name string) bool {
	for i := range len(name) + 1 {
		if patterns[name[:i]+"*"] || patterns["*"+name[i:]] {
			return true
		}
	}
	return patterns[name]
}
