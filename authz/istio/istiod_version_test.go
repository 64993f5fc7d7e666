package istio

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

func TestParseVersion(t *testing.T) {
	for s, want := range map[string]Version{
		"": Newest, "1.24": V124, "1.24.0": V124, "v1.27": V127, "1.27.3": newVersion(27, 3),
		"1.29.1-distroless": newVersion(29, 1),
		"1.31.0-rc.0":       newVersion(31, 0), "1.32.0": V132, "1.32.1": newVersion(32, 1),
		"1.32": newestKnownVersion, "1.32.9": newestKnownVersion, "1.40.2": newestKnownVersion,
		"1.28.300": newVersion(28, 255), "1.300": newestKnownVersion,
	} {
		if got, err := ParseVersion(s); err != nil || got != want {
			t.Errorf("ParseVersion(%q) = %v, %v, want %v", s, got, err, want)
		}
	}
	for _, s := range []string{"1.23.9", "1", "2.0", "1.x", "1.27.3.4", "latest", "2.27", "1.27.x", "1.27.65536"} {
		if got, err := ParseVersion(s); err == nil {
			t.Errorf("%q: %v, want an error", s, got)
		}
	}
	if got := newVersion(27, 3).String(); got != "1.27.3" {
		t.Errorf(`version = %q, want "1.27.3"`, got)
	}
	if Newest.String() != "1.32.4" {
		t.Errorf("Newest = %v, want 1.32.4", Newest)
	}
}

func TestMinorVersion(t *testing.T) {
	for s, want := range map[string]int{"1.23.9": 23, "1.30": 30, "v1.31.4-distroless": 31, "1.40.2": 40, "": 0, "latest": 0} {
		if got, ok := MinorVersion(s); got != want || ok != (want != 0) {
			t.Errorf("MinorVersion(%q) = %d, %t, want %d", s, got, ok, want)
		}
	}
}

func TestNamesPatch(t *testing.T) {
	for s, want := range map[string]bool{
		"": false, "1.31": false, "1.32": false, "latest": false,
		"1.31.4": true, "v1.32.0-distroless": true, "1.32.9": true, "1.33": true, "1.33.0": true,
	} {
		if got := NamesPatch(s); got != want {
			t.Errorf("NamesPatch(%q) = %v, want %v", s, got, want)
		}
	}
}

// TestEffectiveVersion verifies that EffectiveVersion detects releases that are
// not known yet, so that users do not mistake the output for that of their
// release.
func TestEffectiveVersion(t *testing.T) {
	for s, want := range map[string]string{
		"": "", "1.27": "", "1.32": "", "1.32.0": "", "v1.32.1-distroless": "", "1.32.4": "", "1.33": "1.32.4",
		"1.32.5": "1.32.4", "v1.40.2": "1.32.4", "latest": "",
	} {
		if got, ok := EffectiveVersion(s); (got != want && ok) || ok != (want != "") {
			t.Errorf("%q: taken as %q, %v, want %q", s, got, ok, want)
		}
	}
}

// TestBehaviorChangesByVersion verifies which releases have each change in
// behavior. For the minor versions 1.24 to 1.31, each case lists the first
// patch release with the change, or "-" if that minor version never received
// it.
func TestBehaviorChangesByVersion(t *testing.T) {
	for name, change := range map[string]struct {
		has   func(Version) bool
		since string
	}{
		"service accounts":       {Version.supportsServiceAccounts, "- 0 0 0 0 0 0 0"},
		"policies for a class":   {Version.requiresGatewayNamespace, "- 0 0 0 0 0 0 0"},
		"templates checked":      {Version.validatesPathTemplatesStrictly, "- 0 0 0 0 0 0 0"},
		"claims with spaces":     {Version.supportsSpaceDelimitedClaims, "- - - - 0 0 0 0"},
		"required tokens":        {Version.canRequireJWT, "- - - - - - - - 0"},
		"accounts quoted":        {Version.escapesServiceAccounts, "- - - 9 6 2 0 0"},
		"names quoted":           {Version.escapesIdentitiesInRegex, "- - - - 7 3 0 0"},
		"discarded key":          {Version.hasUnforgeableFallbackJWKS, "- - - 8 5 1 0 0"},
		"providers told apart":   {Version.groupsByProvider, "- - - - - - 0 0"},
		"trust domains":          {Version.supportsTrustDomains, "- - - - - - 2 0"},
		"dry run before ztunnel": {Version.omitsZtunnelDryRun, "- 2 0 0 0 0 0 0"},
		"methods in any case":    {Version.ignoresMethodCase, "- - - - - 9 6 2"},
		"hosts in any case":      {Version.ignoresHostCase, "- - - - - - 8 4"},
		"the tunnel's client":    {Version.readsPeerIP, "- - - - - - 8 4"},
	} {
		for i := range 8 {
			first := change.since[2*i]
			for patch := range Version(12) {
				v := newVersion(Version(24+i), patch)
				if want := first != '-' && patch >= Version(first-'0'); change.has(v) != want {
					t.Errorf("%s: has(%s) = %v, want %v", name, v, !want, want)
				}
			}
		}
		if !change.has(Newest) || !change.has(V132) {
			t.Errorf("%s: the newest version lacks this behavior, want it included", name)
		}
	}
}

// TestDistinctVersionsAreComplete verifies that every release translates the fixtures as one
// of the distinct versions does.
func TestDistinctVersionsAreComplete(t *testing.T) {
	var policies []Policy
	for _, file := range testutil.Glob(t, "testdata/*.txt") {
		inFile, _ := parsePolicies(t, golden.Read(t, file).Text("policies"))
		policies = append(policies, inFile...)
	}
	translation := func(v Version) string {
		target := fixtureProxySettings{}.toTarget(t)
		target.Version = v
		var out strings.Builder
		for i := range policies {
			rules, err := Compile(policies[i:i+1], target)
			if err != nil {
				out.WriteString("rejected\n")
				continue
			}
			for _, f := range rules.HTTPFilters() {
				writeFilter(t, &out, f.GetName(), f.GetTypedConfig())
			}
		}
		return out.String()
	}

	known := map[string]bool{}
	for _, v := range DistinctVersions() {
		known[translation(v)] = true
	}
	for first := V124; first <= newestKnownVersion; first += newVersion(1, 0) {
		for v := first; v < first+12 && v <= newestKnownVersion; v++ {
			if !known[translation(v)] {
				t.Errorf("no distinct version translates policies as %s does", v)
			}
		}
	}
}
