package config

import (
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"
)

// However the resources came to be what they are, with what is said to have changed or without, the outcome is that of a first
// Compile of them.
func TestHistoryDoesNotMatter(t *testing.T) {
	base := samples(t)
	r := rand.New(rand.NewPCG(1, 2))
	res := Resources{Listeners: maps.Clone(base.Listeners), Clusters: maps.Clone(base.Clusters), Endpoints: maps.Clone(base.Endpoints)}
	told, untold := New(doubles()), New(doubles())
	told.forgetful, untold.forgetful = true, true
	told.Compile(res)
	untold.Compile(res)
	for step := range tries(300) {
		typeURL := []string{TypeListener, TypeCluster, TypeEndpoint}[r.IntN(3)]
		set, full := res.Of(typeURL, false), base.Of(typeURL, false)
		names := slices.Sorted(maps.Keys(full))
		name := names[r.IntN(len(names))]
		switch r.IntN(3) {
		case 0:
			delete(set, name)
		case 1:
			set[name] = full[name]
		case 2:
			set[name] = Resource{Raw: full[name].Raw[:r.IntN(len(full[name].Raw))]}
		}
		a, ra := told.CompileChanged(res, Changes{typeURL: {name}}), told.Report()
		b, rb := untold.Compile(res)
		fresh := New(doubles())
		c, rc := fresh.Compile(res)
		faultsAreAll(t, told)
		faultsAreAll(t, untold)
		if dump(a) != dump(c) || dump(b) != dump(c) {
			t.Fatalf("step %d, %s %s: the program differs:\n%s\n%s", step, typeURL, name, firstDifference(dump(c), dump(a)), firstDifference(dump(c), dump(b)))
		}
		for _, x := range []*Report{ra, rb} {
			if x.Counts != rc.Counts || !reflect.DeepEqual(x.Entries, rc.Entries) || !reflect.DeepEqual(x.Refusals, rc.Refusals) || !reflect.DeepEqual(x.Notes, rc.Notes) {
				t.Fatalf("step %d, %s %s: the report differs:\n%s", step, typeURL, name, firstDifference(dumpReport(rc), dumpReport(x)))
			}
		}
		if !slices.Equal(told.EDSNames(), untold.EDSNames()) || !slices.Equal(told.SecretNames(), fresh.SecretNames()) ||
			!slices.Equal(untold.SecretNames(), fresh.SecretNames()) {
			t.Fatalf("step %d: names differ", step)
		}
	}
}

// faultsAreAll checks that the short report, which passes over most parts, misses nothing that is wrong.
func faultsAreAll(t *testing.T, c *Compiler) {
	t.Helper()
	want := *c.Report()
	want.Counts, want.Entries = tallied{}, slices.DeleteFunc(slices.Clone(want.Entries), func(e Entry) bool { return e.Class == xdsfields.Inert })
	if got := c.Faults(); !slices.Equal(got.Entries, want.Entries) || !slices.Equal(got.Behind, want.Behind) || !slices.Equal(got.Refusals, want.Refusals) ||
		!slices.Equal(got.Notes, want.Notes) {
		t.Errorf("the faults are\n%+v\nand in the whole report\n%+v", *got, want)
	}
}
