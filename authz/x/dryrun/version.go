// Package dryrun identifies a set of policies in the waypoint's dry-run metrics.
// The proxy derives the version from its configuration, and "waypoint authz
// ready" derives it from manifests.
//
// The API of this package may change in any release.
package dryrun

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/proto"
)

// These are the names of the metrics.
const (
	// CallsMetric counts calls by their present and their dry-run decision.
	CallsMetric = "waypoint_authz_dry_run_calls_total"
	// PoliciesMetric is 1 for each version that the proxy is evaluating.
	PoliciesMetric = "waypoint_authz_dry_run_policies"
)

// Overflow replaces the client's identity once the number of series is at its
// limit.
const Overflow = "other"

// A Digest identifies the rules of one RBAC filter.
type Digest [sha256.Size]byte

// Sum returns the digest of a filter's enforced and dry-run rules, either of
// which may be nil. Enforcing a dry-run policy does not change the digest. The
// result ok is false if the rules neither allow nor deny.
func Sum(enforced, shadow *rbacv3.RBAC) (d Digest, ok bool) {
	first := cmp.Or(enforced, shadow)
	if first == nil || first.GetAction() == rbacv3.RBAC_LOG {
		return d, false
	}
	all := &rbacv3.RBAC{Action: first.GetAction(), Policies: map[string]*rbacv3.Policy{}}
	maps.Copy(all.Policies, enforced.GetPolicies())
	maps.Copy(all.Policies, shadow.GetPolicies())
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(all)
	return sha256.Sum256(b), err == nil
}

// Version returns the value of the label policy_version for a filter chain with
// the given filters, in any order.
func Version(filters []Digest) string {
	h := sha256.New()
	for _, d := range slices.SortedFunc(slices.Values(filters), func(a, b Digest) int {
		return bytes.Compare(a[:], b[:])
	}) {
		h.Write(d[:])
	}
	return hex.EncodeToString(h.Sum(nil)[:8])
}
