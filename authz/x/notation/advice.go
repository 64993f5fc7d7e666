package notation

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// WithAdvice returns phrase, followed by any advice in parentheses.
func WithAdvice(phrase string, advice []string) string {
	if len(advice) == 0 {
		return phrase
	}
	return phrase + " (" + strings.Join(advice, "; ") + ")"
}

// GatewayAdvice says how to trust a caller's x-forwarded-for header. list is the name of
// the setting that holds the gateways.
func GatewayAdvice(list string) string {
	return "if the caller is an ingress proxy, list it and your other gateways in " + list
}

// SlashAdvice says how a waypoint can allow the escaped slashes in sent, a normalized path.
// hasService is false for a request to a pod's address, which the setting cannot name. The
// result is "" if there is no advice.
//
// Either way admits only requests that Envoy admits under the unchanged rule.
func SlashAdvice(sent string, hasService bool) string {
	var ways []string
	if hasService {
		ways = append(ways, "list the Service in "+proxysetting.KeepEscapedSlashes)
	}
	if names := escapedNames(sent); names != nil {
		ways = append(ways, "add a path to the rule that spells "+strings.Join(names, " and "))
	}
	if ways == nil {
		return ""
	}
	return "if the backend keeps %2F inside a segment, " + strings.Join(ways, ", or ")
}

// escapedNames returns the segments of path that have an escaped slash, quoted. It returns
// nil if a rule cannot spell one of them, or if they are too long for a message.
func escapedNames(path string) (names []string) {
	const maxBytes = 100
	size := 0
	for name := range strings.SplitSeq(path, "/") {
		if !pathnorm.HasEscapedSlash(name) {
			continue
		}
		size += len(name)
		// In a rule, "*" would be a wildcard. A parameter is no part of the name.
		isLiteral := !strings.ContainsAny(name, "*{};") && !strings.Contains(name, redact.Placeholder)
		hasDotSegment := slices.Contains(strings.Split(pathnorm.Flatten(name), "/"), ".")
		if size > maxBytes || !isLiteral || hasDotSegment {
			return nil
		}
		names = append(names, strconv.Quote(name))
	}
	return names
}
