package config

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// TestEditsThatDrainRequests compares the plans of two versions of a chain. Work in
// flight cannot pass a filter again, so an edit must change the plan if the filter
// can deny or change requests, and must not if open streams are promised to survive.
func TestEditsThatDrainRequests(t *testing.T) {
	for pushes, wantChange := range map[string]bool{
		"lua:f=a | lua:f=a /a":                     false,
		"lua:f=a | lua:f=b":                        true,
		"lua:f=a /a:f=x | lua:f=a /a:f=x":          false,
		"lua:f=a /a:f=x | lua:f=a /a:f=y":          true,
		"lua:f=a /a:f=x | lua:f=a /b:f=x":          true,
		"lua:f=a *:f=x | lua:f=a *:f=y":            true,
		"lua:f=a /a%:f=x | lua:f=a /a%:f=y":        true,
		"lua:f=a /a:f=x | lua:f=b /a:f=x":          true,
		"ecds:f=a | ecds:f=b":                      false,
		"ecds:f=a | ecds:g=a":                      true,
		"wasm:f=a | wasm:f=b":                      true,
		"ecds-lua:f=a | ecds-lua:f=b":              true,
		"state:s=a | state:s=b":                    true,
		"fault:abort | fault:abort /a:abort":       false,
		"lua:f=a | policy:p lua:f=a":               false,
		"policy:p /a:p=old | policy:p /a:p=new":    true,
		"policy:p lua:f=a | policy:p lua:f=a /a:f": true,
	} {
		p := newModelProxy(t)
		var plans []*recheck.Plan
		for text := range strings.SplitSeq(pushes, "|") {
			p.push(parseModel(text))
			plans = append(plans, p.chain("a").HTTP.RecheckPlan)
		}
		if got := !recheck.EqualExceptRBAC(plans[0], plans[1]); got != wantChange {
			t.Errorf("%s: the plan changed = %v, want %v", pushes, got, wantChange)
		}
	}
}
