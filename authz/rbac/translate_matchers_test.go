package rbac

import (
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestInvalidHeaderMatchersAreRejected verifies that an invalid header matcher
// causes an error that names the field, instead of becoming a matcher with a
// different meaning.
func TestInvalidHeaderMatchersAreRejected(t *testing.T) {
	for matcher, want := range map[string]string{
		`"safe_regex_match": {"regex": "("}`:             "header.safe_regex_match: error parsing regexp",
		`"string_match": {"safe_regex": {"regex": "("}}`: "header.string_match.safe_regex: error parsing regexp",
		`"string_match": {"safe_regex": {"regex": "a"}, "ignore_case": true}`: "header.string_match.ignore_case: " +
			"cannot be used with safe_regex",
	} {
		_, err := translatePermission(testutil.FromJSON(t, &rbacv3.Permission{}, `{"header": {"name": "x", `+matcher+`}}`),
			httpLayer)
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("translating %s: error = %v, want %s", matcher, err, want)
		}
	}
}

// TestPortRangeValidation verifies that a port range is half-open, must not be
// empty, and must cover only ports from 0 to 65535.
func TestPortRangeValidation(t *testing.T) {
	for r, ok := range map[[2]int32]bool{
		{0, 65536}: true, {80, 81}: true, {-1, 80}: false, {80, 65537}: false, {80, 80}: false, {81, 80}: false,
	} {
		_, err := translatePermission(testutil.FromJSON(t, &rbacv3.Permission{},
			fmt.Sprintf(`{"destination_port_range": {"start": %d, "end": %d}}`, r[0], r[1])), httpLayer)
		if (err == nil) != ok {
			t.Errorf("translatePermission() with port range %v: error = %v, want valid = %v", r, err, ok)
		}
	}
}

// TestTranslationRejectsMalformedRBAC verifies that the translation itself
// rejects malformed RBAC messages that would otherwise allow all requests. It
// must not rely on protobuf validation having rejected them earlier.
func TestTranslationRejectsMalformedRBAC(t *testing.T) {
	for rules, want := range map[string]string{
		`{"action": 77}`: "action: unknown value 77",
		`{"policies": {"p": {"permissions": [{"any": false}]}}}`: `policy "p": permissions[0].any: must be true`,
	} {
		_, err := translateRules(testutil.FromJSON(t, &rbacv3.RBAC{}, rules), httpLayer)
		if err == nil || err.Error() != want {
			t.Errorf("translateRules(%s) error = %v, want %s", rules, err, want)
		}
	}
}

// TestTunnelPeerAddressTranslation verifies that a filter state matcher on the
// HBONE client's IP address is translated to a test of authz.DirectRemoteIP.
// For DENY policies, istiod writes "not (address is outside the range)". That
// form must be simplified to "address is in the range".
func TestTunnelPeerAddressTranslation(t *testing.T) {
	state := func(key string, invert bool) string {
		return fmt.Sprintf(
			`{"filter_state": {"key": %q, "address_match": {"ranges": [{"address_prefix": "10.0.0.0", "prefix_len": 8}], "invert_match": %t}}}`, key, invert)
	}
	notID := func(id string) string { return `{"not_id": ` + id + `}` }
	ten := netip.MustParsePrefix("10.0.0.0/8")
	inside := authz.Or{&authz.IP{Of: authz.DirectRemoteIP, Range: ten}}
	// Istio 1.30.8 to 1.31 test whether there is an address instead of inverting the match.
	guard := fmt.Sprintf(`{"filter_state": {"key": %q, "address_match": {"ranges": [
		{"address_prefix": "0.0.0.0", "prefix_len": 0}, {"address_prefix": "::", "prefix_len": 0}]}}}`, istioname.PeerDirectRemoteIP)
	or := func(a, b string) string { return `{"or_ids": {"ids": [` + a + `, ` + b + `]}}` }
	and := func(a, b string) string { return `{"and_ids": {"ids": [` + a + `, ` + b + `]}}` }
	inTen := state(istioname.PeerDirectRemoteIP, false)
	for id, want := range map[string]authz.Clause{
		or(inTen, notID(guard)):  inside,
		and(guard, notID(inTen)): &authz.Not{Clause: inside},
		or(inTen, notID(inTen)):  authz.Or{inside, &authz.Not{Clause: inside}},
		and(inTen, notID(inTen)): authz.And{inside, &authz.Not{Clause: inside}},

		state(istioname.PeerDirectRemoteIP, false):        inside,
		state(istioname.PeerDirectRemoteIP, true):         &authz.Not{Clause: inside},
		notID(state(istioname.PeerDirectRemoteIP, false)): &authz.Not{Clause: inside},
		notID(state(istioname.PeerDirectRemoteIP, true)):  inside,
		notID(state("other", true)): &authz.Not{
			Clause: &authz.FilterStateIP{Key: "other", Ranges: []netip.Prefix{ten}, Invert: true},
		},
		notID(notID(`{"any": true}`)): &authz.Not{Clause: &authz.Not{Clause: authz.Always{}}},
	} {
		got, err := translatePrincipal(testutil.FromJSON(t, &rbacv3.Principal{}, id), httpLayer)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("translatePrincipal(%s) = %#v, %v, want %#v", id, got, err, want)
		}
	}
}
