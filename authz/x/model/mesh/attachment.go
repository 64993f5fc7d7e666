package mesh

import (
	"maps"
	"slices"
)

// AllowedRoutes is allowedRoutes.namespaces of a Gateway's listener. On a
// waypoint, it lists the namespaces whose Services and pods may use it. The zero
// value allows only the Gateway's own namespace.
type AllowedRoutes struct {
	From     string // Same, All or Selector
	Selector *LabelSelector
}

// Allows reports whether a Gateway in gatewayNamespace accepts objects from
// namespace, which has the given labels.
func (a AllowedRoutes) Allows(gatewayNamespace, namespace string, labels map[string]string) bool {
	switch a.From {
	case "All":
		return true
	case "Selector":
		return a.Selector != nil && a.Selector.SelectsNamespace(namespace, labels)
	}
	return gatewayNamespace == namespace
}

// IsLocal reports whether a allows only the Gateway's own namespace.
func (a AllowedRoutes) IsLocal() bool { return a.From != "All" && a.From != "Selector" }

// A LabelSelector is a Kubernetes label selector.
type LabelSelector struct {
	MatchLabels      map[string]string
	MatchExpressions []LabelExpression
}

// A LabelExpression is one of the matchExpressions of a [LabelSelector].
type LabelExpression struct {
	Key, Operator string
	Values        []string
}

// SelectsNamespace reports whether s matches the Namespace with the given name and labels.
func (s *LabelSelector) SelectsNamespace(name string, labels map[string]string) bool {
	// The API server adds this label to every Namespace.
	all := map[string]string{"kubernetes.io/metadata.name": name}
	maps.Copy(all, labels)
	return s.Selects(all)
}

// Selects reports whether s matches labels.
func (s *LabelSelector) Selects(labels map[string]string) bool {
	for _, e := range s.MatchExpressions {
		value, found := labels[e.Key]
		if e.Operator == "In" || e.Operator == "NotIn" {
			found = found && slices.Contains(e.Values, value)
		}
		if found != (e.Operator == "In" || e.Operator == "Exists") {
			return false
		}
	}
	return Selects(s.MatchLabels, labels)
}
