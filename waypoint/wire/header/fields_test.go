package header

import (
	"strings"
	"testing"
)

func TestEveryNameHasItsID(t *testing.T) {
	for id := Other + 1; id < idCount; id++ {
		name := namesByID[id]
		if name == "" || name != strings.ToLower(name) {
			t.Errorf("ID %d: bad name %q", id, name)
		}
		if got := Lookup(name); got != id {
			t.Errorf("Lookup(%q) = %d, want %d", name, got, id)
		}
	}
	if got := Lookup("x-unheard-of"); got != Other {
		t.Errorf(`Lookup("x-unheard-of") = %v, want %v`, got, Other)
	}
	if got := Lookup(""); got != Other {
		t.Errorf(`Lookup("") = %v, want %v`, got, Other)
	}
	if got := Lookup(strings.Repeat("a", 100)); got != Other {
		t.Errorf(`Lookup(strings.Repeat("a", 100)) = %v, want %v`, got, Other)
	}
}

func TestRepeatedHeadersStaySeparate(t *testing.T) {
	var f Fields
	f.Append("cookie", "a=1")
	f.Append("x-own", "one")
	f.Append("cookie", "b=2")
	f.Append("x-own", "two")
	if v, _ := f.NthValue("cookie", 1); v != "b=2" || f.Count(Cookie) != 2 {
		t.Errorf(`second cookie = %q, count %d, want "b=2" and 2`, v, f.Count(Cookie))
	}
	if v, ok := f.NthValue("x-own", 1); v != "two" || !ok {
		t.Errorf(`second x-own = %q, want "two"`, v)
	}
	if _, ok := f.NthValue("x-own", 2); ok {
		t.Error(`NthValue("x-own", 2) found a value, want none`)
	}

	f.Set(Cookie, "c=3")
	f.SetByName("x-own", "three")
	if f.Len() != 2 {
		t.Fatalf("headers after Set() = %v, want two", f.All())
	}
	if got := f.At(0).Value; got != "c=3" {
		t.Errorf(`first value after Set() = %q, want "c=3"`, got)
	}
	if got := f.At(1).Value; got != "three" {
		t.Errorf(`second value after Set() = %q, want "three"`, got)
	}
	f.DelByName("x-own")
	f.Del(Cookie)
	if f.Len() != 0 {
		t.Errorf("remaining headers = %v, want none", f.All())
	}
}

func TestSteadyStateAllocatesNothing(t *testing.T) {
	var f Fields
	if n := testing.AllocsPerRun(100, func() {
		f.Reset()
		f.Append("host", "a")
		f.Append("x-own", "b")
		f.Set(XRequestID, "c")
		f.SetByName("x-own", "d")
		f.DelByName("x-own")
		if f.Value(Host) != "a" {
			t.Fatalf(`Value(Host) = %q, want "a"`, f.Value(Host))
		}
	}); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

func TestJoinedCombinesRepeatedHeaders(t *testing.T) {
	var f Fields
	f.Append("x-a", "1")
	f.Append("accept", "2")
	f.Append("x-b", "3")
	f.Append("x-a", "4")
	f.Append("accept", "5")
	for name, want := range map[string]string{"x-a": "1,4", "accept": "2,5", "x-b": "3", "x-c": "", "cookie": ""} {
		if got, ok := f.Joined(name); got != want || ok != (want != "") {
			t.Errorf("Joined(%q) = %q, %v, want %q", name, got, ok, want)
		}
	}
}
