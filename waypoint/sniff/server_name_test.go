package sniff

import "testing"

func TestLowerServerNameIsASCIIOnly(t *testing.T) {
	for name, want := range map[string]string{
		"": "", "Shop.Example": "shop.example", "\u212aube": "\u212aube", "A\xff": "a\xff",
	} {
		if got := LowercaseSNI(name); got != want {
			t.Errorf("LowercaseSNI(%q) = %q, want %q", name, got, want)
		}
	}
}
