// Package guard is what the guards of HTTP and gRPC servers have in common: who the client is, what its token says, and the verdict with its
// reason for logs.
package guard

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// Refused is what the client is told, in Envoy's words. Why is for logs.
const DeniedMessage = "RBAC: access denied"

// Verdict is what came of a request.
type Decision struct {
	Allowed bool
	// Reason is a sentence for logs. "" if allowed.
	Reason string
	// Policy is <namespace>/<name> of the policy that refuses; "" if none matched, or none was asked.
	Policy string
	// DryRun is true if the request is allowed, but would be denied if the dry-run
	// policies were enforced. Reason and Policy then describe that denial.
	DryRun bool
}

// Message returns the log message for a denial or a dry-run denial.
func (v *Decision) Message() string {
	if v.DryRun {
		return "request would be denied by a dry-run policy"
	}
	return "request denied"
}

// clauses bounds how much of the policies is read to find a reason. It takes some ten microseconds: clients that are refused all the time must not keep the
// server busy. The waypoint's log has the same bound.
const maxExplainedClauses = 1000

// Decide asks the policies about every reading of a request. It passes if each reading does.
func Decide(chain authz.Chain, requests ...*authz.Request) Decision {
	if !hasPolicies(chain) {
		return Decision{Reason: "no policies are loaded for this server, so all requests are denied"}
	}
	for i, r := range requests {
		v := chain.Decide(r)
		if !v.Allowed {
			out := Decision{Reason: reasontext.Explain(chain[v.Stage].Enforced.Why(r, maxExplainedClauses))}
			if !v.Source.IsZero() {
				out.Policy = v.Source.Namespace + "/" + v.Source.Name
			}
			if i > 0 {
				path, _, _ := strings.Cut(r.Path, "?")
				out.Reason = fmt.Sprintf("the application may also interpret the path as %q: %s", path, out.Reason)
			}
			return out
		}
		if v.Custom != nil {
			return Decision{Reason: fmt.Sprintf("CUSTOM policy %s matched, but this middleware cannot call extension "+
				"providers", reasontext.RuleName(v.Custom.Policy, v.Custom.Source))}
		}
	}
	return decideDryRun(chain, requests)
}

// decideDryRun returns the verdict for a request that the enforced policies allow.
func decideDryRun(chain authz.Chain, requests []*authz.Request) Decision {
	if !slices.ContainsFunc(chain, func(s authz.Stage) bool { return s.Shadow != nil && s.Provider == "" }) {
		return Decision{Allowed: true}
	}
	for _, r := range requests {
		if v := chain.DecideAsEnforced(r); !v.Allowed {
			out := Decision{
				Allowed: true, DryRun: true,
				Reason: reasontext.Explain(chain[v.Stage].Shadow.Why(r, maxExplainedClauses)),
			}
			if !v.Source.IsZero() {
				out.Policy = v.Source.Namespace + "/" + v.Source.Name
			}
			return out
		}
	}
	return Decision{Allowed: true}
}

// enforces tells a chain that has policies from one that was never filled.
func hasPolicies(chain authz.Chain) bool {
	return slices.ContainsFunc(chain, func(s authz.Stage) bool { return s.Enforced != nil || s.Shadow != nil })
}

// Identity is the SPIFFE identity in the certificate that a TLS client has shown, and that was verified. "" if there is none.
func VerifiedIdentity(state *tls.ConnectionState) (string, error) {
	if state == nil || len(state.VerifiedChains) == 0 || len(state.VerifiedChains[0]) == 0 {
		return "", nil
	}
	var found []string
	for _, uri := range state.VerifiedChains[0][0].URIs {
		if strings.EqualFold(uri.Scheme, "spiffe") {
			found = append(found, uri.String())
		}
	}
	switch len(found) {
	case 0:
		return "", nil
	case 1:
		return found[0], ValidateSPIFFEID(found[0])
	}
	return "", fmt.Errorf("the client's certificate has %d SPIFFE IDs, expected one", len(found))
}

// Unverified tells that a client has shown a certificate that crypto/tls did not verify.
func HasUnverifiedCert(state *tls.ConnectionState) bool {
	return state != nil && len(state.PeerCertificates) > 0 && len(state.VerifiedChains) == 0
}

// Valid wants a SPIFFE ID: a trust domain and a path, without anything that has a second reading (SPIFFE-ID, section 2).
func ValidateSPIFFEID(identity string) error {
	u, err := url.Parse(identity)
	if err != nil || u.Scheme != "spiffe" || u.Host == "" || u.User != nil || u.Port() != "" ||
		strings.ContainsAny(identity, "%?# ") || strings.Contains(u.Path, "//") ||
		slices.ContainsFunc(strings.Split(u.Path, "/"), func(s string) bool { return s == "." || s == ".." }) {
		return fmt.Errorf("the client's identity %q is not a valid SPIFFE ID such as "+
			"spiffe://cluster.local/ns/shop/sa/web", identity)
	}
	return nil
}

// Peer is filter state with the client's identity.
type PeerState string

// FilterState implements authz.FilterState.
func (p PeerState) FilterState(key string) (string, bool) {
	return string(p), key == authz.PeerPrincipal
}

// SetPeer says who the client is: an identity, or "" for one that has none.
func SetPeer(r *authz.Request, identity string) {
	if identity == "" {
		r.PeerUnknown = true
		return
	}
	r.FilterState = PeerState(identity)
}

// Claims returns the metadata for a verified token's claims, or nil for no token.
func ClaimsMetadata(claims map[string]any) (authz.Metadata, error) {
	if claims == nil {
		return nil, nil //nolint:nilnil // A missing token is not an error.
	}
	var r authz.Request
	if err := r.SetClaims(claims); err != nil {
		return nil, err
	}
	return r.Metadata, nil
}

// ErrAddress says that a forwarding header holds something else than addresses.
var ErrInvalidForwardedFor = errors.New("x-forwarded-for contains a value that is not an IP address")

// Client finds the client's address. Peer is who has connected, and lines are x-forwarded-for. Only what trusted proxies wrote counts, from the
// end on: the first address from there that is not one of theirs.
func ClientAddress(peer netip.Addr, lines []string, trusted func(netip.Addr) bool) (client netip.Addr, err error) {
	client = peer
	entries := strings.Split(strings.Join(lines, ","), ",")
	for i := len(entries) - 1; i >= 0 && trusted(client); i-- {
		text := strings.TrimSpace(entries[i])
		if text == "" && len(entries) == 1 {
			return client, nil // no header
		}
		if client, err = parseForwardedAddress(text); err != nil {
			return netip.Addr{}, err
		}
	}
	return client, nil
}

// address reads an entry of x-forwarded-for, which some proxies write with a port.
func parseForwardedAddress(text string) (netip.Addr, error) {
	if a, err := netip.ParseAddr(strings.Trim(text, "[]")); err == nil {
		return a, nil // ::ffff:10.0.0.1 stays as it is: package authz knows both readings
	}
	a, err := netip.ParseAddrPort(text)
	if err != nil {
		return netip.Addr{}, ErrInvalidForwardedFor
	}
	return a.Addr(), nil
}
