package authzcmd

import (
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// warningsForNearlyMatchedRules returns a warning for each policy condition
// that the request only narrowly fails. For example, the host may differ only
// by a port, or the method only by letter case. The policy's author probably
// meant such a request to match. x is the explanation of the request's
// decision.
func warningsForNearlyMatchedRules(x *authz.ChainExplanation) []string {
	var out []string
	seen := map[string]bool{}
	var walk func(list []authz.Reason)
	walk = func(list []authz.Reason) {
		for _, r := range list {
			for _, alternative := range r.AnyOf {
				walk(alternative)
			}
			if h := warningIfValueNearlyMatches(&r); h != "" && !seen[h] {
				seen[h] = true
				out = append(out, h)
			}
		}
	}
	for i := range x.Stages {
		for _, e := range []*authz.Explanation{x.Stages[i].Shadow, x.Stages[i].Enforced} {
			if e == nil {
				continue
			}
			for j := range e.Policies {
				if !e.Policies[j].Matched {
					walk(e.Policies[j].Reasons)
				}
			}
		}
	}
	return out
}

func warningIfValueNearlyMatches(r *authz.Reason) string {
	got, err := strconv.Unquote(r.Got)
	wants := reasontext.FormatExpectedValue(r.Attribute, r.Wanted)
	if err != nil || strings.HasPrefix(wants, "not ") {
		return ""
	}
	switch reasontext.AttributeName(r.Attribute) {
	case "host":
		host, port, err := net.SplitHostPort(got)
		if err == nil && strings.Contains(strings.ToLower(wants), strconv.Quote(strings.ToLower(host))) {
			return fmt.Sprintf("the request's host %q includes a port, but the policy lists only %q; clients add non-default ports, so use hosts: [%q, %q]",
				got, host, host, host+":"+port)
		}
		if err != nil && strings.Contains(strings.ToLower(wants), `"`+strings.ToLower(got)+":") {
			return fmt.Sprintf("the request's host %q has no port, but the policy requires one; clients omit the default port, so add %q to hosts", got, got)
		}
	case "method":
		if upper := strings.ToUpper(got); upper != got && strings.Contains(wants, strconv.Quote(upper)) {
			return fmt.Sprintf("methods are case-sensitive: %q does not match %q", got, upper)
		}
		if lower := strings.ToLower(got); strings.Contains(wants, strconv.Quote(lower)) {
			return fmt.Sprintf("methods are case-sensitive: the policy lists %q, but clients send %q", lower, got)
		}
	case "source principal":
		if strings.Contains(wants, `"spiffe://`+istioname.TrimScheme(got)+`"`) {
			return "the principal in the policy starts with spiffe://, so it never matches; remove the prefix, which Istio adds itself"
		}
	case "path":
		if before, _, found := strings.Cut(got, "?"); !found && strings.Contains(wants, strconv.Quote(before+"/*")) {
			return fmt.Sprintf("the path %q does not match %q, which requires the prefix %q; add %q if it should match too",
				got, before+"/*", before+"/", before)
		}
	}
	return ""
}
