package authz

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// A Reading is an interpretation of a request that differs from what the client sent,
// such as the path that a backend may serve. At least one field is set.
type Reading struct {
	Path string `json:"path,omitempty"` // without the query
	Host string `json:"host,omitempty"`
	// Cause is empty for another spelling of the path or host.
	Cause ReadingCause `json:"cause,omitempty"`
	// CallerIP is the address that replaces [Request].RemoteIP, and Caller is the identity
	// of that peer, if it has one. They are set only for [CauseCallerAddress].
	CallerIP netip.Addr `json:"callerIP,omitzero"`
	Caller   string     `json:"caller,omitempty"`
	// Remedies holds the fewest remedies with which the whole [Chain] allows the request.
	// It is zero if there are none.
	Remedies proxysetting.Remedies `json:"remedies,omitzero"`
	// Sent is the normalized path without the query. It is set only if a rule that spells
	// its escaped slashes can replace [proxysetting.KeepSlashes].
	Sent string `json:"sent,omitempty"`
}

// A ReadingCause says why a [Reading] was evaluated.
type ReadingCause string

// These are the causes of a reading.
const (
	// CauseEscapedSlash means that a wildcard grants access to the path as it was sent, but
	// nothing does once its slashes are decoded.
	CauseEscapedSlash ReadingCause = "escapedSlash"
	// CauseRewrite means that the reading results from [Request].Rewrite. Its Path is
	// empty if a ".." leaves the replacement, so that the path is unknown.
	CauseRewrite ReadingCause = "rewrite"
	// CausePathLimit means that the path exceeds the limits of [pathnorm.Readings], and
	// that its [pathnorm.Outline] does not show it to be allowed.
	CausePathLimit ReadingCause = "pathLimit"
	// CauseCallerAddress means that the reading results from [Request].CheckCallerAddress.
	CauseCallerAddress ReadingCause = "callerAddress"
)

// String returns a phrase that can precede the reason of a denial, such as `a backend
// may read the path as "/admin"`. It quotes r.Path and r.Host unchanged. If a setting
// of the proxy would allow the request, the phrase ends with that advice.
func (r Reading) String() string {
	var advice []string
	if r.Remedies&proxysetting.TrustGateway != 0 {
		advice = append(advice, notation.GatewayAdvice(proxysetting.TrustedGateways))
	}
	if text := notation.SlashAdvice(r.Sent, r.Remedies&proxysetting.KeepSlashes != 0); text != "" {
		advice = append(advice, text)
	}
	return notation.WithAdvice(r.describe(), advice)
}

func (r Reading) describe() string {
	switch {
	case r.Cause == CausePathLimit:
		return fmt.Sprintf("the path exceeds the limit for ambiguous paths (%d readings, or %d bytes in all of them)",
			pathnorm.MaxReadings, pathnorm.MaxAmbiguousBytes)
	case r.Cause == CauseCallerAddress:
		caller := r.CallerIP.String()
		if r.Caller != "" {
			caller = strings.TrimPrefix(r.Caller, istioname.Scheme) + " at " + caller
		}
		return "the caller " + caller + " is not a known gateway, so its own address must be allowed too"
	case r.Cause == CauseRewrite && r.Path == "":
		return `a ".." in the path leaves the prefix to which the route rewrites it`
	case r.Cause == CauseRewrite:
		return notation.Reading(r.Path, r.Host) + ", because the route rewrites its prefix"
	}
	return notation.Reading(r.Path, r.Host)
}
