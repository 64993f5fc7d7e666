// Package dryrun identifies a set of policies in the waypoint's dry-run metrics.
// The proxy derives the version from its configuration, and "waypoint authz
// ready" derives it from manifests.
//
// The API of this package may change in any release.
package dryrun

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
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
// which may be nil. The result ok is false if the rules neither allow nor deny.
func Sum(enforced, shadow *rbacv3.RBAC) (d Digest, ok bool) {
	h := sha256.New()
	for _, rules := range []*rbacv3.RBAC{enforced, shadow} {
		if rules == nil || rules.GetAction() == rbacv3.RBAC_LOG {
			h.Write([]byte{0})
			continue
		}
		b, err := proto.MarshalOptions{Deterministic: true}.Marshal(rules)
		if err != nil {
			return d, false
		}
		sum := sha256.Sum256(b)
		h.Write(append([]byte{1}, sum[:]...))
		ok = true
	}
	return Digest(h.Sum(nil)), ok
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
