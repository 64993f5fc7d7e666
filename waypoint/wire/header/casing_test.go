package header

import "testing"

func TestNameCasingFormat(t *testing.T) {
	kept := NewNameCasing(false)
	kept.Add("x-foo", "X-FOO")
	kept.Add("x-foo", "x-Foo")
	proper := NewNameCasing(true)
	proper.Add("x-foo", "x-foo")
	for _, c := range []struct {
		s          *NameCasing
		name, want string
	}{
		{nil, "x-foo", "x-foo"},
		{kept, "x-foo", "X-FOO"},
		{kept, "x-bar", "x-bar"},
		{proper, "x-foo", "x-foo"},
		{proper, "x-b3-traceid", "X-B3-Traceid"},
		{TitleCase, "content-md5", "Content-Md5"},
		{TitleCase, "1st_name", "1st_Name"},
	} {
		if got := c.s.Format(c.name); got != c.want {
			t.Errorf("%s is written %s, want %s", c.name, got, c.want)
		}
	}
}
