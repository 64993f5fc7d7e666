package bench

import (
	"runtime"
	"slices"
	"testing"
)

func TestChooseScalingCPUs(t *testing.T) {
	last := runtime.NumCPU() - 1
	if last == 0 {
		if _, _, ok := (&Lab{ProxyCPUs: []int{0}}).chooseCPUsForScalingTest(); ok {
			t.Error("chooseCPUsForScalingTest() succeeded with one CPU, want false")
		}
		return
	}
	for _, c := range []struct{ own, one, two []int }{
		{[]int{last}, []int{last}, []int{last, last - 1}},
		{[]int{0}, []int{0}, []int{0, last}},
		{[]int{1, 0, 2}, []int{1}, []int{1, 0}}, // both are taken from ProxyCPUs
		{nil, []int{last}, []int{last, last - 1}},
	} {
		one, two, ok := (&Lab{ProxyCPUs: c.own}).chooseCPUsForScalingTest()
		if !ok {
			t.Errorf("ProxyCPUs %v: chooseCPUsForScalingTest() failed, want %v and %v", c.own, c.one, c.two)
			continue
		}
		if !slices.Equal(one, c.one) {
			t.Errorf("ProxyCPUs %v: CPUs for one core = %v, want %v", c.own, one, c.one)
		}
		if !slices.Equal(two, c.two) {
			t.Errorf("ProxyCPUs %v: CPUs for two cores = %v, want %v", c.own, two, c.two)
		}
	}
}

func TestSkipIsRecordedOnce(t *testing.T) {
	var r Report
	for range 3 {
		r.RecordSkip(&SkipError{Scenario: "a", ProxyName: "envoy", Reason: "x"})
	}
	r.RecordSkip(&SkipError{Scenario: "a", ProxyName: "waypoint", Reason: "x"})
	if len(r.SkippedScenarios) != 2 {
		t.Errorf("got %d skipped scenarios, want 2", len(r.SkippedScenarios))
	}
}
