package main

import (
	"bytes"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

func newRootPEM(t *testing.T, name string) []byte {
	t.Helper()
	return testpki.NewCA(name).PEM()
}

// Roots whose intermediates are compromised are not in the image; all others are.
func TestCompromisedRootsAreRemoved(t *testing.T) {
	good, other := newRootPEM(t, "Good Root"), newRootPEM(t, "Other Root")
	kept, removed := removeCompromisedRoots(slices.Concat(good, newRootPEM(t, "AAA Certificate Services"), other,
		newRootPEM(t, "emSign ECC Root CA - G3")))
	if !bytes.Equal(kept, slices.Concat(good, other)) || !slices.Equal(removed, compromisedRoots) {
		t.Errorf("left out %q, kept %s", removed, kept)
	}
	commented := append([]byte("# comments stay\n"), good...)
	if kept, removed := removeCompromisedRoots(commented); !bytes.Equal(kept, commented) || removed != nil {
		t.Errorf("a good bundle became %s", kept)
	}
}
