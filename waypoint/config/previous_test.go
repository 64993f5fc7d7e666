package config

import (
	"strings"
	"testing"
)

func TestPreviousListenerLookupSurvivesReordering(t *testing.T) {
	const before = "abcdefghijkl"
	for now, wantMap := range map[string]bool{
		// Unchanged, added, removed.
		"abcdefghijkl": false, "abcXdefghijklY": false, "bcdfghijk": false,
		"lkjihgfedcba": true, "UVWXYZabc": true,
	} {
		pi := previousItems[string]{keyOf: func(s *string) string { return *s }}
		for _, c := range before {
			part := string(c)
			pi.elements = append(pi.elements, &part)
		}
		for _, c := range now {
			got := pi.findByKey([]byte{byte(c)})
			if (got != nil) != strings.ContainsRune(before, c) || (got != nil && *got != string(c)) {
				t.Errorf("%s: findByKey(%c) = %v, want a match only for a previous key", now, c, got)
			}
		}
		if (pi.positionByKey != nil) != wantMap {
			t.Errorf("%s: built a map = %v, want %v", now, !wantMap, wantMap)
		}
	}
}
