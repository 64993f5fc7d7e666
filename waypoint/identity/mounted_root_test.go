package identity

import (
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestRootReplaced(t *testing.T) {
	// A new installation's root has the name of the old one.
	old, next := newTestCA(t, "root", nil), newTestCA(t, "root", nil)
	for name, c := range map[string]struct {
		issuer        *testCA
		before, after []byte
		want          bool
	}{
		"unchanged":          {old, old.pem, old.pem, false},
		"replaced":           {old, old.pem, next.pem, true},
		"below a middle CA":  {newTestCA(t, "middle", old), old.pem, next.pem, true},
		"both roots":         {old, old.pem, slices.Concat(next.pem, old.pem), false},
		"emptied":            {old, old.pem, nil, false},
		"from an outside CA": {newTestCA(t, "outside", nil), old.pem, next.pem, false},
	} {
		dir := t.TempDir()
		s := NewStore(StoreOptions{RootDir: dir})
		t.Cleanup(s.Close)
		writeFile(t, c.before, dir, istiodRootFile)
		chain, key := c.issuer.issue(t, leafSpec{})
		testutil.NoError(t, s.SetWorkloadCert(slices.Concat(chain, c.issuer.pem), key))
		writeFile(t, c.after, dir, istiodRootFile)
		if got := s.RootReplaced(); got != c.want {
			t.Errorf("%s: RootReplaced() = %t, want %t", name, got, c.want)
		}
		testutil.NoError(t, s.SetWorkloadCert(next.issue(t, leafSpec{})))
		if s.RootReplaced() {
			t.Errorf("%s: RootReplaced() = true after a renewal, want false", name)
		}
	}
}
