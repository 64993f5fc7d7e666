package reasontext

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// mayBeCredential reports whether logs must omit the values of the attribute of
// an [authz.Reason]. Filters copy headers to metadata and filter state, so those
// count too, except for verified JWT claims and Istio's own keys.
func mayBeCredential(attribute string) bool {
	if header, ok := strings.CutPrefix(attribute, "header "); ok {
		return !redact.IsHarmlessHeader(header)
	}
	if key, ok := strings.CutPrefix(attribute, "filter state "); ok {
		return key != authz.PeerPrincipal && key != istioname.PeerDirectRemoteIP
	}
	return strings.HasPrefix(attribute, "metadata ") && !strings.HasPrefix(attribute, notation.ClaimAttributePrefix)
}

// describeWithoutValues describes the condition r without the request's value
// or the rule's. matched reports whether the request meets the condition.
func describeWithoutValues(r *authz.Reason, matched bool) string {
	got, ambiguous := strings.CutSuffix(r.Got, " (ambiguous)")
	wanted, negated := strings.CutPrefix(r.Wanted, "not ")
	if rest, inverted := strings.CutPrefix(wanted, "present and not "); inverted {
		wanted = rest
		negated = !negated
	}
	var state string
	switch {
	case got == "unknown":
		state = "is unknown"
	case got == "absent":
		state = "is missing"
	case got == `""`:
		state = "is empty"
	case wanted == "present", wanted == "absent", wanted == `regex ".+"`:
		state = "is present"
	case matched == negated:
		state = "is different from the rule's value"
	case matched:
		state = "matches the rule's value"
	default:
		state = "matches a value that the rule excludes"
	}
	if ambiguous && strings.Contains(got, `" and "`) {
		state += " (repeated header; each value is checked)"
	}
	return AttributeName(r.Attribute) + " " + state
}

// maskValues returns the description text of an attribute, without tokens and without
// the secret parts of a path or a host.
func maskValues(attribute, text string) string {
	mask := redact.MaskPath
	if AttributeName(attribute) == "host" {
		mask = redact.Host
	} else if attribute != "path" {
		return redact.MaskValue(text)
	}
	text = redact.MaskJWTs(text)
	if !strings.ContainsAny(text, ";?#%@=+ ") {
		return text
	}
	return notation.MatcherPattern().ReplaceAllStringFunc(text, func(part string) string {
		m := notation.MatcherPattern().FindStringSubmatch(part)
		kind, value, suffix := m[1], m[2], m[3]
		plain, err := strconv.Unquote(value)
		switch {
		case err != nil:
			return kind + mask(value) + suffix
		case kind == "regex " && attribute == "path":
			return kind + strconv.Quote(redact.MaskPathRegex(plain)) + suffix
		}
		return kind + strconv.Quote(mask(plain)) + suffix
	})
}
