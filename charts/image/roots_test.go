package main

import (
	"bytes"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

func root(t *testing.T, name string) []byte {
	t.Helper()
	return testpki.NewCA(name).PEM()
}

// Roots whose intermediates are compromised are not in the image; all others are.
func TestCompromisedRootsAreLeftOut(t *testing.T) {
	good, other := root(t, "Good Root"), root(t, "Other Root")
	kept, left := withoutCompromised(slices.Concat(good, root(t, "AAA Certificate Services"), other, root(t, "emSign ECC Root CA - G3")))
	if !bytes.Equal(kept, slices.Concat(good, other)) || !slices.Equal(left, compromised) {
		t.Errorf("left out %q, kept %s", left, kept)
	}
	commented := append([]byte("# comments stay\n"), good...)
	if kept, left := withoutCompromised(commented); !bytes.Equal(kept, commented) || left != nil {
		t.Errorf("a good bundle became %s", kept)
	}
}
