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
		e := previousItems[string]{keyOf: func(s *string) string { return *s }}
		for _, c := range before {
			part := string(c)
			e.elements = append(e.elements, &part)
		}
		for _, c := range now {
			if got := e.findByKey([]byte{byte(c)}); (got != nil) != strings.ContainsRune(before, c) ||
				got != nil && *got != string(c) {
				t.Errorf("%s: findByKey(%c) = %v, want a match only for a previous key", now, c, got)
			}
		}
		if (e.positionByKey != nil) != wantMap {
			t.Errorf("%s: built a map = %v, want %v", now, !wantMap, wantMap)
		}
	}
}
