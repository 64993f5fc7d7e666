package config

import (
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// TestIncrementalCompileMatchesFreshCompile verifies that after any sequence of
// changes, both Compile and CompileIncrementally produce the same result as a
// new compiler.
func TestIncrementalCompileMatchesFreshCompile(t *testing.T) {
	base := loadSampleResources(t)
	r := rand.New(rand.NewPCG(1, 2))
	res := Resources{
		Listeners: maps.Clone(base.Listeners),
		Clusters:  maps.Clone(base.Clusters),
		Endpoints: maps.Clone(base.Endpoints),
	}
	hinted, unhinted := New(fakeOptions()), New(fakeOptions())
	hinted.noFallback = true
	unhinted.noFallback = true
	hinted.Compile(res)
	unhinted.Compile(res)
	for step := range testutil.Scaled(300) {
		typeURL := []string{TypeListener, TypeCluster, TypeEndpoint}[r.IntN(3)]
		set, full := res.ByType(typeURL, false), base.ByType(typeURL, false)
		names := slices.Sorted(maps.Keys(full))
		name := names[r.IntN(len(names))]
		switch r.IntN(3) {
		case 0:
			delete(set, name)
		case 1:
			set[name] = full[name]
		case 2:
			set[name] = Resource{Serialized: full[name].Serialized[:r.IntN(len(full[name].Serialized))]}
		}
		a, ra := hinted.CompileIncrementally(res, Changes{typeURL: {name}}), hinted.Report()
		b, rb := unhinted.Compile(res)
		fresh := New(fakeOptions())
		c, rc := fresh.Compile(res)
		checkProblemReportIsComplete(t, hinted)
		checkProblemReportIsComplete(t, unhinted)
		if dumpConfig(a) != dumpConfig(c) || dumpConfig(b) != dumpConfig(c) {
			t.Fatalf("step %d, %s %s: the program differs:\n%s\n%s", step, typeURL, name,
				golden.Diff(dumpConfig(a), dumpConfig(c)), golden.Diff(dumpConfig(b), dumpConfig(c)))
		}
		for _, x := range []*Report{ra, rb} {
			if x.FieldCounts != rc.FieldCounts ||
				!reflect.DeepEqual(x.UnsupportedFields, rc.UnsupportedFields) ||
				!reflect.DeepEqual(x.FailClosedResources, rc.FailClosedResources) ||
				!reflect.DeepEqual(x.Notes, rc.Notes) {
				t.Fatalf("step %d, %s %s: the report differs:\n%s", step, typeURL, name,
					golden.Diff(dumpReport(x), dumpReport(rc)))
			}
		}
		if got, want := hinted.EDSNames(), unhinted.EDSNames(); !slices.Equal(got, want) {
			t.Fatalf("step %d: hinted.EDSNames() = %v, want %v", step, got, want)
		}
		if got, want := hinted.SecretNames(), fresh.SecretNames(); !slices.Equal(got, want) {
			t.Fatalf("step %d: hinted.SecretNames() = %v, want %v", step, got, want)
		}
		if got, want := unhinted.SecretNames(), fresh.SecretNames(); !slices.Equal(got, want) {
			t.Fatalf("step %d: unhinted.SecretNames() = %v, want %v", step, got, want)
		}
	}
}

// checkProblemReportIsComplete verifies that the abridged report from
// [Compiler.ReportConfigProblems] includes every configuration problem that the
// full report lists.
func checkProblemReportIsComplete(t *testing.T, c *Compiler) {
	t.Helper()
	want := *c.Report()
	want.FieldCounts = fieldCounts{}
	want.UnsupportedFields = slices.DeleteFunc(slices.Clone(want.UnsupportedFields),
		func(e UnsupportedField) bool { return e.Class == xdsfields.IgnoredWithoutEffect })
	got := c.ReportConfigProblems()
	if !slices.Equal(got.UnsupportedFields, want.UnsupportedFields) {
		t.Errorf("UnsupportedFields = %+v, want %+v", got.UnsupportedFields, want.UnsupportedFields)
	}
	if !reflect.DeepEqual(got.Unapplied, want.Unapplied) {
		t.Errorf("Unapplied = %+v, want %+v", got.Unapplied, want.Unapplied)
	}
	if !slices.Equal(got.FailClosedResources, want.FailClosedResources) {
		t.Errorf("FailClosedResources = %+v, want %+v", got.FailClosedResources, want.FailClosedResources)
	}
	if !slices.Equal(got.Notes, want.Notes) {
		t.Errorf("Notes = %+v, want %+v", got.Notes, want.Notes)
	}
}
