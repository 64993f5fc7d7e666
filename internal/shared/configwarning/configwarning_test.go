package configwarning

import "testing"

func TestIsMistake(t *testing.T) {
	for warning, want := range map[string]bool{
		"x: ignored":                                   false,
		"x: " + StrayPercent:                           true,
		"x: " + RejectedOperator + "A%: unknown":       true,
		"no such file; " + LogDisabled:                 true,
		"type " + IsUnsupported + "; " + LogDisabled:   false,
		"types " + AreUnsupported + "; " + LogDisabled: false,
		InvalidKeys + "kty " + IsUnsupported:           true,
		UnfetchedKeys + `"a" will be rejected`:         false,
	} {
		if got := IsMistake(warning); got != want {
			t.Errorf("IsMistake(%q) = %t, want %t", warning, got, want)
		}
	}
}
