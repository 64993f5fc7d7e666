package authz

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/notation"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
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
	// CausePathLimit means that the path is unknown, because it exceeds the limits of
	// [pathnorm.Readings].
	CausePathLimit ReadingCause = "pathLimit"
	// CauseCallerAddress means that the reading results from [Request].CheckCallerAddress.
	CauseCallerAddress ReadingCause = "callerAddress"
)

// String returns a phrase that can precede the reason of a denial, such as `a backend
// may read the path as "/admin"`. It quotes r.Path and r.Host unchanged.
func (r Reading) String() string {
	switch {
	case r.Cause == CausePathLimit:
		return fmt.Sprintf("the path exceeds the limit for ambiguous paths (%d bytes and %d readings)",
			pathnorm.MaxAmbiguousBytes, pathnorm.MaxReadings)
	case r.Cause == CauseCallerAddress:
		caller := r.CallerIP.String()
		if r.Caller != "" {
			caller = strings.TrimPrefix(r.Caller, istioname.Scheme) + " at " + caller
		}
		return "the caller " + caller + " is not a known gateway, so its own address must be allowed too" +
			" (if it is an ingress proxy, list it and your other gateways in GOWAYPOINT_TRUSTED_GATEWAYS)"
	case r.Cause == CauseRewrite && r.Path == "":
		return `a ".." in the path leaves the prefix to which the route rewrites it`
	case r.Cause == CauseRewrite:
		return notation.Reading(r.Path, r.Host) + ", because the route rewrites its prefix"
	case r.Cause == CauseEscapedSlash:
		return notation.Reading(r.Path, r.Host) + " (to allow the escaped slash, use {**}, or allow the decoded path too)"
	}
	return notation.Reading(r.Path, r.Host)
}
