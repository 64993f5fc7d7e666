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

// TestCompromisedRootsAreRemoved verifies that roots with compromised
// intermediates are removed from the bundle, and that all other roots are kept.
func TestCompromisedRootsAreRemoved(t *testing.T) {
	good, other := newRootPEM(t, "Good Root"), newRootPEM(t, "Other Root")
	kept, removed := removeCompromisedRoots(slices.Concat(good, newRootPEM(t, "AAA Certificate Services"), other,
		newRootPEM(t, "emSign ECC Root CA - G3")))
	if !bytes.Equal(kept, slices.Concat(good, other)) || !slices.Equal(removed, compromisedRoots) {
		t.Errorf("removeCompromisedRoots() removed %q and kept %s, want only %q removed",
			removed, kept, compromisedRoots)
	}
	commented := append([]byte("# comments stay\n"), good...)
	if kept, removed := removeCompromisedRoots(commented); !bytes.Equal(kept, commented) || removed != nil {
		t.Errorf("removeCompromisedRoots() = %s, want the good bundle unchanged", kept)
	}
}
