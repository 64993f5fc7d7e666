package recheck

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// fakePolicyDenyingPath denies one path. fakePolicyDenyingUser denies one value
// of the header x-user, and so depends on the filters before it.
type (
	fakePolicyDenyingPath string
	fakePolicyDenyingUser string
)

func (fakePolicyDenyingPath) WritesRequestMetadata() bool { return false }
func (fakePolicyDenyingUser) WritesRequestMetadata() bool { return false }

func (p fakePolicyDenyingPath) Reevaluate(x *filter.Exchange, _ bool) (*filter.Denial, bool) {
	return denialOrNil(x.Request.Path == string(p)), true
}

func (p fakePolicyDenyingUser) Reevaluate(x *filter.Exchange, stale bool) (*filter.Denial, bool) {
	user, _ := x.Request.Get("x-user")
	return denialOrNil(user == string(p)), !stale
}

func denialOrNil(denied bool) *filter.Denial {
	if denied {
		return &filter.Denial{}
	}
	return nil
}

// runSampleRequestThroughFilters builds a list of test filters, and runs a
// request for /a with the header "x-user: ann" through them. It returns the
// list, and the copies of the request's attributes that were saved along the
// way. The argument filters is a space-separated list of these items:
//
//	guard:NAME                        a non-RBAC filter that can reject requests
//	user:VALUE, path:VALUE            a filter that sets x-user or the path
//	deny-user:VALUE, deny-path:VALUE  an RBAC policy that denies that user or path
func runSampleRequestThroughFilters(filters string) (*Plan, *Snapshots) {
	plan, snapshots := new(Plan), new(Snapshots)
	x := &filter.Exchange{Request: &message.Head{Path: "/a"}}
	x.Request.Fields.SetByName("x-user", "ann")
	snapshots.Save(x)
	for spec := range strings.FieldsSeq(filters) {
		var key ConfigHash
		copy(key[:], spec)
		switch kind, value, _ := strings.Cut(spec, ":"); kind {
		case "deny-user":
			plan.AddRBAC(key, fakePolicyDenyingUser(value))
			continue
		case "deny-path":
			plan.AddRBAC(key, fakePolicyDenyingPath(value))
			continue
		case "guard":
			plan.AddGuard(key)
		case "user":
			plan.AddTransformer(key)
			x.Request.Fields.SetByName("x-user", value)
		case "path":
			plan.AddTransformer(key)
			x.Request.Path = value
		}
		snapshots.Save(x)
	}
	return plan, snapshots
}

func TestEffectOfFilterChangesOnInFlightRequest(t *testing.T) {
	for _, c := range []struct {
		old, current string
		want         Action
	}{
		{"", "deny-path:/b", Keep},
		{"", "deny-path:/a", Deny},
		{"guard:jwt", "guard:jwt deny-user:bob", Keep},
		{"guard:jwt guard:lua", "guard:lua", Keep},
		{"", "guard:jwt", Drain},
		{"guard:jwt", "guard:jwt2", Drain},
		{"guard:jwt guard:lua", "guard:lua guard:jwt", Drain},
		{"guard:lua", "guard:lua guard:lua", Drain},

		// A policy sees the attributes at its own position.
		{"user:bob", "deny-user:ann user:bob", Deny},
		{"user:bob", "deny-user:bob user:bob", Keep},
		{"user:bob", "user:bob deny-user:bob", Deny},
		{"user:bob deny-user:ann", "deny-user:ann", Deny},

		// A transformer matters only if a guard or policy uses its output.
		{"guard:lua", "guard:lua user:bob", Keep},
		{"guard:lua", "user:bob guard:lua", Drain},
		{"", "user:bob deny-path:/b", Keep},
		{"", "user:bob deny-user:ann", Drain},
		{"user:bob guard:lua", "guard:lua deny-user:ann", Drain},

		// A denial that does not depend on the changed filter is immediate.
		{"", "guard:jwt deny-path:/a", Deny},
		// A policy after a rewrite does not see the path that the client sent.
		{"path:/b deny-path:/a", "path:/c deny-path:/a", Drain},
	} {
		old, snapshots := runSampleRequestThroughFilters(c.old)
		current, _ := runSampleRequestThroughFilters(c.current)
		clone := snapshots.Clone()
		for name, s := range map[string]*Snapshots{"snapshots": snapshots, "clone": &clone} {
			got := CheckRequest(old, current, s, FixedAttributes{})
			if got.Action != c.want || (got.PolicyDenial != nil) != (c.want == Deny) {
				t.Errorf("%q to %q (%s): got %+v, want action %d", c.old, c.current, name, got, c.want)
			}
		}
	}
}

// TestResetClearsSnapshots verifies that pooled snapshots do not keep one
// client's data for the next.
func TestResetClearsSnapshots(t *testing.T) {
	x := &filter.Exchange{Request: &message.Head{Path: "/secret"}}
	x.Metadata.SetString("jwt", "sub", "ann")
	x.State.Set("key", "value", filter.NotShared)
	var s Snapshots
	s.Save(x)
	saved := &s.snapshots[0]
	s.Reset()
	_, ok := saved.filterState.Get("key")
	if ok {
		t.Error("the filter state still has its key after Reset")
	}
	if saved.head.Path != "" {
		t.Errorf("path after Reset = %q, want none", saved.head.Path)
	}
	if got := saved.dynamicMetadata.Get("jwt", "sub"); got != nil {
		t.Errorf("metadata jwt.sub after Reset = %v, want nil", got)
	}
	if len(s.snapshots) != 0 {
		t.Errorf("got %d snapshots after Reset, want none", len(s.snapshots))
	}
}
