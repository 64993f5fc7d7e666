package golden

import (
	"slices"
	"testing"
)

func TestParseShort(t *testing.T) {
	want := []Section{{"mesh", "a\n---\n\n", 2}, {"stop", "", 6}, {"mesh", "b\n", 7}}
	for _, text := range []string{
		"Why.\n-- mesh --\na\n---\n\n-- stop --\n-- mesh --\nb\n",
		"Why.\n-- mesh\na\n---\n\n-- stop \r\n-- mesh --\r\nb",
	} {
		if got := ParseShort(text); got.Description != "Why.\n" || !slices.Equal(got.Sections, want) {
			t.Errorf("ParseShort(%q) = %#v, want the sections %#v", text, got, want)
		}
	}
}
