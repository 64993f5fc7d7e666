package callerlimit

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/extension"
)

// A requestGroupingRule is the parsed form of [Limit.GroupRequestsBy]. It
// determines which requests share a bucket.
type requestGroupingRule struct {
	groupBy    string   // "", "client", "namespace", "header" or "claim"
	headerName string   // in lowercase
	claimPath  []string // the path of a nested claim
}

func parseGrouping(text string) (requestGroupingRule, error) {
	kind, name, hasName := strings.Cut(text, ":")
	gr := requestGroupingRule{groupBy: strings.ToLower(strings.TrimSpace(kind))}
	name = strings.TrimSpace(name)
	switch {
	case !hasName && (gr.groupBy == "" || gr.groupBy == "client" || gr.groupBy == "namespace"):
		return gr, nil
	case gr.groupBy == "header" && httpguts.ValidHeaderFieldName(name):
		gr.headerName = strings.ToLower(name)
		return gr, nil
	case gr.groupBy == "claim":
		gr.claimPath = []string{name}
		if strings.HasPrefix(name, "[") && strings.HasSuffix(name, "]") {
			gr.claimPath = strings.Split(name[1:len(name)-1], "][")
		}
		if !slices.Contains(gr.claimPath, "") {
			return gr, nil
		}
	}
	return gr, fmt.Errorf(`invalid value %q: must be "client", "namespace", "header:NAME" or "claim:NAME"`, text)
}

func (gr requestGroupingRule) String() string {
	switch gr.groupBy {
	case "header":
		return "header " + gr.headerName
	case "claim":
		return "claim [" + strings.Join(gr.claimPath, "][") + "]"
	}
	return gr.groupBy
}

// isPerUser reports whether one client can have many buckets.
func (gr requestGroupingRule) isPerUser() bool {
	return gr.groupBy == "header" || gr.groupBy == "claim"
}

// extractGroupKey returns the i-th value by which a rate limit groups the request
// r, such as a header value or JWT claim. Requests to one Service with the same
// value share a token bucket. ok is false if there is no such value.
//
// Only a repeated header has several values. Each of them counts, because the
// application may read any one.
//
// For a JWT claim, scope is the token's issuer, so that equal claims from
// different issuers get different buckets. Otherwise scope is empty. A scope
// never equals a client identity.
func (gr requestGroupingRule) extractGroupKey(r *extend.Request, i int) (scope, value string, ok bool) {
	if i > 0 && gr.groupBy != "header" {
		return "", "", false
	}
	switch gr.groupBy {
	case "":
		return "", "all", true
	case "namespace":
		// The certificate proves this prefix:
		// spiffe://TRUST-DOMAIN/ns/NAMESPACE.
		value, _, ok = strings.Cut(extension.Unwrap(r).Record.PeerPrincipal, "/sa/")
		return "", value, ok
	case "header":
		value, ok = extension.Unwrap(r).Request.NthHeaderValue(gr.headerName, i)
		if ok && gr.headerName == "x-forwarded-for" {
			// The client writes the entries before the one that the proxy trusts.
			value = extension.Unwrap(r).Record.DownstreamRemote.Addr().String()
		}
		return "", value, ok
	case "claim":
		// Istio stores the claims of a verified JWT here.
		claims := extension.Unwrap(r).Metadata.Get("envoy.filters.http.jwt_authn", "payload").GetStructValue()
		value = claimString(filter.ValueAtPath(claims, gr.claimPath))
		return claims.GetFields()["iss"].GetStringValue(), value, value != ""
	}
	return "", "", false
}

func claimString(v *structpb.Value) string {
	switch v.GetKind().(type) {
	case nil, *structpb.Value_NullValue:
		return ""
	case *structpb.Value_StringValue:
		return v.GetStringValue()
	}
	return fmt.Sprint(v.AsInterface())
}

// maxLoggedValueBytes is the maximum number of bytes of a client-supplied value
// that appear in the log.
const maxLoggedValueBytes = 64

// describeCaller returns a description of the request's sender for the log.
func (gr requestGroupingRule) describeCaller(r *extend.Request) string {
	client := r.Client()
	caller := cmp.Or(client.Identity, client.Address)
	_, value, _ := gr.extractGroupKey(r, 0)
	// A header's value may be a credential, whatever its name.
	if value == "" || !gr.isPerUser() || gr.groupBy == "header" {
		return caller
	}
	return fmt.Sprintf("%s with %s %q", caller, gr, value[:min(len(value), maxLoggedValueBytes)])
}
