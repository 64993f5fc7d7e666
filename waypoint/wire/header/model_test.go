package header

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
)

// TestFieldsMatchesSliceModel applies random operations to a Fields and to a
// plain slice of headers, and verifies that all lookups agree.
func TestFieldsMatchesSliceModel(t *testing.T) {
	type line struct{ name, value string }
	ids := []ID{Host, Cookie, Date, XRequestID, Forwarded}
	others := []string{"x-a", "x-b"}
	var all []string
	for _, id := range ids {
		all = append(all, namesByID[id])
	}
	all = append(all, others...)
	r := rand.New(rand.NewPCG(1, 2))
	for round := range 300 {
		var f, g Fields
		var list []line
		del := func(name string) { list = slices.DeleteFunc(list, func(l line) bool { return l.name == name }) }
		set := func(name, value string) {
			i := slices.IndexFunc(list, func(l line) bool { return l.name == name })
			if i < 0 {
				list = append(list, line{name, value})
				return
			}
			head, tail := slices.Clone(list[:i]), slices.Clone(list[i+1:])
			tail = slices.DeleteFunc(tail, func(l line) bool { return l.name == name })
			list = append(append(head, line{name, value}), tail...)
		}
		for step := range 60 {
			id, name, value := ids[r.IntN(len(ids))], all[r.IntN(len(all))], strconv.Itoa(step)
			switch r.IntN(8) {
			case 0:
				f.Append(name, value)
				list = append(list, line{name, value})
			case 1:
				f.AppendByID(id, value)
				list = append(list, line{namesByID[id], value})
			case 2:
				f.Set(id, value)
				set(namesByID[id], value)
			case 3:
				f.SetByName(name, value)
				set(name, value)
			case 4:
				f.Del(id)
				del(namesByID[id])
			case 5:
				f.DelByName(name)
				del(name)
			case 6:
				f.DelFunc(func(e *Field) bool { return e.Name == name })
				del(name)
			case 7:
				g.CopyFrom(&f)
				f, g = g, f
				if r.IntN(10) == 0 {
					f.Reset()
					list = list[:0]
				}
			}
			for _, name := range all {
				var values []string
				for _, l := range list {
					if l.name == name {
						values = append(values, l.value)
					}
				}
				for i := range len(values) + 1 {
					v, ok := f.NthValue(name, i)
					if ok != (i < len(values)) || (ok && v != values[i]) {
						t.Fatalf("round %d, step %d: value %d of %s is %q, %v; want %q", round, step, i,
							name, v, ok, values)
					}
				}
				id := Lookup(name)
				if id == Other {
					continue
				}
				first := ""
				if len(values) > 0 {
					first = values[0]
				}
				if got, want := f.Has(id), len(values) > 0; got != want {
					t.Fatalf("round %d, step %d: Has(%s) = %v, want %v", round, step, name, got, want)
				}
				if got := f.Count(id); got != len(values) {
					t.Fatalf("round %d, step %d: Count(%s) = %d, want %d", round, step, name, got, len(values))
				}
				if got := f.Value(id); got != first {
					t.Fatalf("round %d, step %d: Value(%s) = %q, want %q", round, step, name, got, first)
				}
			}
			if f.Len() != len(list) {
				t.Fatalf("round %d, step %d: %d lines, want %d", round, step, f.Len(), len(list))
			}
		}
	}
}
