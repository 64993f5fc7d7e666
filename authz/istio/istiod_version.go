package istio

import (
	"fmt"
	"strconv"
	"strings"
)

// A Version selects an istiod release. This package generates the same
// configuration as that release. The zero value selects the newest known
// release.
//
// Differences between releases were found by reading the source code of 1.24.0
// through 1.32.4. For V124, V127, 1.31.6 and the newest release, tests compare the
// output for each policy with the output of istiod's own code.
type Version uint16

// These constants name the newest known release, 1.32.4, and the first releases
// of some minor versions.
const (
	Newest Version = 0
	V124   Version = 24 << 8
	V127   Version = 27 << 8
	V131   Version = 31 << 8
	V132   Version = 32 << 8
)

// newestKnownVersion is the release that [Newest] stands for. A test compares it
// with the release that the tests link.
const newestKnownVersion = V132 + 4

// oldestSupportedVersion is the first release with service waypoints in their
// current form.
const oldestSupportedVersion = V124

// DistinctVersions returns one release for each way in which istiod translates
// policies for Envoy, newest first. Try them if you do not know which release has
// generated a configuration.
func DistinctVersions() []Version {
	return []Version{
		newestKnownVersion,
		newVersion(31, 4),
		newVersion(30, 6),
		newVersion(30, 2),
		newVersion(30, 0),
		newVersion(29, 9),
		newVersion(28, 7),
		newVersion(27, 9),
		newVersion(25, 0),
		V124,
	}
}

// ParseVersion parses an Istio version such as "1.27.3", "v1.27" or
// "1.29.1-distroless". The empty string yields [Newest]. Without a patch number,
// the newest known minor version means its newest known release, like the default,
// and an earlier one means its first release. Use [NamesPatch] to learn whether other
// patch releases are possible too. A release after the newest known one is treated as
// that one; use [EffectiveVersion] to detect that case. A version before 1.24 is an error.
func ParseVersion(s string) (Version, error) {
	v, hasPatch, err := parseVersion(s)
	if !hasPatch && v.minor() == newestKnownVersion.minor() {
		return newestKnownVersion, nil
	}
	return min(v, newestKnownVersion), err
}

// parseVersion is like [ParseVersion], but also returns releases that are newer
// than any known one, and reports whether s has a patch number.
func parseVersion(s string) (v Version, hasPatch bool, err error) {
	if s == "" {
		return Newest, false, nil
	}
	v, hasPatch, err = parseNumbers(s)
	if err == nil && v < oldestSupportedVersion {
		return 0, false, fmt.Errorf("unsupported Istio version %q: must be 1.24 or later", s)
	}
	return v, hasPatch, err
}

// parseNumbers is like parseVersion, but also returns releases that are too old, and
// rejects the empty string.
func parseNumbers(s string) (v Version, hasPatch bool, err error) {
	number, _, _ := strings.Cut(strings.TrimPrefix(s, "v"), "-")
	parts := strings.Split(number, ".")
	bad := fmt.Errorf("invalid Istio version %q: expected 1.MINOR.PATCH or 1.MINOR", s)
	if len(parts) < 2 || len(parts) > 3 {
		return 0, false, bad
	}
	var n [3]uint64
	for i, p := range parts {
		if n[i], err = strconv.ParseUint(p, 10, 16); err != nil {
			return 0, false, bad
		}
	}
	if n[0] != 1 {
		return 0, false, bad
	}
	return Version(min(n[1], 255)<<8 | min(n[2], 255)), len(parts) == 3, nil
}

// MinorVersion returns the second number of the Istio version s, such as 31 for
// "1.31.4". Unlike [ParseVersion], it takes a release that is too old or too new as it
// is. It returns false if s is empty or invalid.
func MinorVersion(s string) (minor int, ok bool) {
	v, _, err := parseNumbers(s)
	return int(v.minor()), err == nil
}

// EffectiveVersion reports whether the Istio version s is newer than the newest
// release that this package knows. If so, [ParseVersion] treats s as that release,
// and EffectiveVersion returns its name, such as "1.32.4". Use it to warn the user
// about the substitution.
func EffectiveVersion(s string) (known string, ok bool) {
	if v, _, _ := parseVersion(s); v <= newestKnownVersion {
		return "", false
	}
	return newestKnownVersion.String(), true
}

// NamesPatch reports whether the Istio version s leaves no doubt about which of the
// known patch releases is meant. It is false for "" and "1.31". It is true for
// "1.31.4", and for any version that is newer than all known ones.
func NamesPatch(s string) bool {
	v, hasPatch, _ := parseVersion(s)
	return hasPatch || v > newestKnownVersion
}

// String returns the version number, such as "1.27.3".
func (v Version) String() string {
	v = v.orNewest()
	return fmt.Sprintf("1.%d.%d", v.minor(), v&0xff)
}

func (v Version) orNewest() Version {
	if v == Newest {
		return newestKnownVersion
	}
	return v
}

func (v Version) minor() Version { return v >> 8 }

// hasChange reports whether v includes a change that first appeared in the
// given releases. For a backported fix, pass the first fixed release of each
// minor version, oldest first. All minor versions after the last one listed
// include the change.
func (v Version) hasChange(releases ...Version) bool {
	v = v.orNewest()
	for _, r := range releases {
		if v.minor() == r.minor() {
			return v >= r
		}
	}
	return v > releases[len(releases)-1]
}

func newVersion(minor, patch Version) Version { return minor<<8 | patch }

// supportsServiceAccounts reports whether policies may match on service
// accounts in release v.
func (v Version) supportsServiceAccounts() bool {
	return v.hasChange(newVersion(25, 0))
}

// supportsTrustDomains reports whether policies may match on trust domains in
// release v.
func (v Version) supportsTrustDomains() bool {
	return v.hasChange(newVersion(30, 2))
}

// requiresGatewayNamespace reports whether v is Istio 1.25 or later, which
// changed how policies attach to a Gateway.
//
// Since 1.25, a policy that targets a Gateway must be in the Gateway's
// namespace, and a policy in the root namespace may target the GatewayClass.
// Earlier releases matched a Gateway by name in any namespace. They also built
// a service's filter chains only from policies in the service's namespace.
func (v Version) requiresGatewayNamespace() bool {
	return v.hasChange(newVersion(25, 0))
}

// validatesPathTemplatesStrictly reports whether release v requires that {**}
// is the last wildcard in a path template, and that literal segments consist of
// valid path characters.
func (v Version) validatesPathTemplatesStrictly() bool {
	return v.hasChange(newVersion(25, 0))
}

// escapesServiceAccounts reports whether release v escapes service account
// names when it inserts them into a regular expression (CVE-2026-39350).
// Namespaces and principals were fixed later; see escapesIdentitiesInRegex.
func (v Version) escapesServiceAccounts() bool {
	return v.hasChange(serviceAccountEscaping.releases()...)
}

// These constants list the first releases that escape names in regular
// expressions, for use in messages.
const (
	releasesEscapingServiceAccounts = "1.27.9, 1.28.6, 1.29.2, 1.30"
	releasesEscapingNamesInRegex    = "1.28.7, 1.29.3, 1.30"
)

func (v Version) escapesIdentitiesInRegex() bool {
	return v.hasChange(identityEscaping.releases()...)
}

// groupsByProvider reports whether release v groups CUSTOM policies by
// extension provider and includes the provider's name in their keys.
func (v Version) groupsByProvider() bool {
	return v.hasChange(newVersion(30, 0))
}

// supportsSpaceDelimitedClaims reports whether a RequestAuthentication may
// declare space-delimited claims in release v.
func (v Version) supportsSpaceDelimitedClaims() bool {
	return v.hasChange(newVersion(28, 0))
}

// canRequireJWT reports whether a RequestAuthentication may require a token in
// release v.
func (v Version) canRequireJWT() bool {
	return v.hasChange(newVersion(32, 0))
}

// hasUnforgeableFallbackJWKS reports whether release v replaces a JWKS that it
// could not fetch with a key whose private key was discarded. In earlier
// releases, the private key was published in istiod's source code.
func (v Version) hasUnforgeableFallbackJWKS() bool {
	return v.hasChange(newVersion(27, 8), newVersion(28, 5), newVersion(29, 1))
}

// ignoresMethodCase reports whether release v matches methods
// case-insensitively, so that "post" equals POST (GHSA-w44g-8m76-8gc5).
// HTTP/1.1 rejects such a method, but HTTP/2 accepts it.
func (v Version) ignoresMethodCase() bool {
	return v.hasChange(methodCase.releases()...)
}

// ignoresHostCase reports whether release v matches conditions on
// request.headers[host] and request.headers[:authority] case-insensitively,
// like the hosts field (GHSA-7m6f-j3gp-2r53).
func (v Version) ignoresHostCase() bool {
	return v.hasChange(hostCase.releases()...)
}

// readsPeerIP reports whether release v matches ipBlocks and source.ip against
// the client of the tunnel (GHSA-9gqj-583v-mpqp). In earlier releases, an Envoy
// waypoint compared them with one of its internal addresses.
func (v Version) readsPeerIP() bool {
	return v.hasChange(peerIP.releases()...)
}

// invertsPeerIP reports whether release v uses invert_match to test the client of
// the tunnel. Package peeraddress has both forms.
func (v Version) invertsPeerIP() bool {
	return v.hasChange(newVersion(32, 0))
}

// omitsZtunnelDryRun reports whether istiod version v respects the dry-run
// annotation on policies for ztunnel. Releases before 1.25.2 ignore the
// annotation, so ztunnel enforces dry-run policies.
func (v Version) omitsZtunnelDryRun() bool {
	return v.hasChange(ztunnelDryRun.releases()...)
}
