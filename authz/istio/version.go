package istio

import (
	"fmt"
	"strconv"
	"strings"
)

// Version is a release of istiod, whose output is made. The zero value is the newest that is known.
//
// Which release brought which difference was read off the sources of every release from 1.24.0 to 1.31.0-rc.0 and of the main branch
// of November 2026, and off the release notes up to 1.32. Against the builders of V124, V127 and V132 themselves the output is
// tested, policy by policy.
type Version uint16

// Releases by name: those that the output is tested against, 1.24.0, 1.27.0 and 1.32.0, and 1.31.0.
const (
	Newest Version = 0
	V124   Version = 24 << 8
	V127   Version = 27 << 8
	V131   Version = 31 << 8
	V132   Version = 32 << 8
)

// oldest is the first release with waypoints for services as they are today, latest the last one whose notes were read.
const (
	oldestVersion      = V124
	latestKnownVersion = V132 + 1
)

// ParseVersion reads a release such as "1.27.3", "v1.27" or "1.29.1-distroless"; "" is the newest. Without a patch level
// it is the first release of its line. One that is newer than every known release is taken for 1.32, which [TakenAs] tells; one
// before 1.24 is an error.
func ParseVersion(s string) (Version, error) {
	if s == "" {
		return Newest, nil
	}
	number, _, _ := strings.Cut(strings.TrimPrefix(s, "v"), "-")
	parts := strings.Split(number, ".")
	bad := fmt.Errorf("invalid Istio version %q: expected a version such as 1.27.3", s)
	if len(parts) < 2 || len(parts) > 3 {
		return 0, bad
	}
	var n [3]uint64
	for i, p := range parts {
		var err error
		if n[i], err = strconv.ParseUint(p, 10, 16); err != nil {
			return 0, bad
		}
	}
	if n[0] != 1 {
		return 0, bad
	}
	v := Version(min(n[1], 255)<<8 | min(n[2], 255))
	if v < oldestVersion {
		return 0, fmt.Errorf("unsupported Istio version %q: must be 1.24 or later", s)
	}
	if v > latestKnownVersion {
		return V132, nil
	}
	return v, nil
}

// TakenAs tells which release stands in for the one that s names, where that is newer than all that are known here: then ok is true.
// It is for messages; [ParseVersion] reads s.
func TakenAs(s string) (known string, ok bool) {
	v, err := ParseVersion(s)
	if err != nil || v != V132 {
		return "", false
	}
	number, _, _ := strings.Cut(strings.TrimPrefix(s, "v"), "-")
	return "1.32", s != "" && number != "1.32" && number != "1.32.0"
}

// String gives the release, such as 1.27.3.
func (v Version) String() string {
	v = v.orNewest()
	return fmt.Sprintf("1.%d.%d", v>>8, v&0xff)
}

func (v Version) orNewest() Version {
	if v == Newest {
		return V132
	}
	return v
}

// since tells whether a change that came with 1.minor.patch is in. Fixes that went into older lines as well are listed
// with each of them, the oldest first; a line after the last of them has it from the start.
func (v Version) hasChangeFrom(releases ...Version) bool {
	v = v.orNewest()
	for _, r := range releases {
		if v>>8 == r>>8 {
			return v >= r
		}
	}
	return v > releases[len(releases)-1]
}

func newVersion(minor, patch Version) Version { return minor<<8 | patch }

// serviceAccounts tells whether a policy may name service accounts.
func (v Version) supportsServiceAccounts() bool { return v.hasChangeFrom(newVersion(25, 0)) }

// trustDomains tells whether a policy may name trust domains.
func (v Version) supportsTrustDomains() bool { return v.hasChangeFrom(newVersion(30, 2)) }

// ownNamespaces tells whether a policy that names a Gateway has to be in the Gateway's namespace, and whether one in the
// root namespace may name the class. Before, a service's chains had the policies of the service's namespace alone, and a
// Gateway was looked for by its name, whatever its namespace.
func (v Version) scopesGatewayRefs() bool { return v.hasChangeFrom(newVersion(25, 0)) }

// strictTemplates tells whether {**} has to come last in a path, and what stands between must be path characters.
func (v Version) hasStrictTemplates() bool { return v.hasChangeFrom(newVersion(25, 0)) }

// quotesAccounts and quotesAll tell whether the names of a policy are quoted when they become part of a regular
// expression (CVE-2026-39350): first those of service accounts, then those of namespaces and principals.
func (v Version) escapesServiceAccounts() bool {
	return v.hasChangeFrom(newVersion(27, 9), newVersion(28, 6), newVersion(29, 2))
}

// The releases that quote, for people.
const (
	accountEscapingReleases = "1.27.9, 1.28.6, 1.29.2, 1.30"
	nameEscapingReleases    = "1.28.7, 1.29.3, 1.30"
)

func (v Version) escapesAllNames() bool { return v.hasChangeFrom(newVersion(28, 7), newVersion(29, 3)) }

// manyProviders tells whether the policies of action CUSTOM are grouped by their provider, whose name is in their keys.
func (v Version) groupsByProvider() bool { return v.hasChangeFrom(newVersion(30, 0)) }

// spaceDelimitedClaims tells whether a RequestAuthentication may name claims that are lists with spaces between.
func (v Version) supportsSpaceDelimitedClaims() bool { return v.hasChangeFrom(newVersion(28, 0)) }

// requiredTokens tells whether a RequestAuthentication may demand a token.
func (v Version) supportsRequiredTokens() bool { return v.hasChangeFrom(newVersion(32, 0)) }

// discardedKey tells whether the key set that stands in for one that istiod could not fetch has a private half which
// nobody has. Before, its private half stood in istiod's source.
func (v Version) hasSafePlaceholderKey() bool {
	return v.hasChangeFrom(newVersion(27, 8), newVersion(28, 5), newVersion(29, 1))
}

// anyCaseMethods tells whether a method in another case, such as post, is the same method (GHSA-w44g-8m76-8gc5). HTTP/1.1 never
// lets one through; HTTP/2 does.
func (v Version) ignoresMethodCase() bool {
	return v.hasChangeFrom(newVersion(29, 9), newVersion(30, 6), newVersion(31, 2))
}

// anyCaseHosts tells whether conditions on request.headers[host] and [:authority] read a host as hosts does, without regard to
// case (GHSA-7m6f-j3gp-2r53).
func (v Version) ignoresHostCase() bool { return v.hasChangeFrom(newVersion(30, 8), newVersion(31, 4)) }

// peerAddress tells whether ipBlocks and source.ip are about the client of the tunnel (GHSA-9gqj-583v-mpqp). Before, an Envoy
// waypoint compared them with an address of its own inside.
func (v Version) matchesTunnelPeerIP() bool {
	return v.hasChangeFrom(newVersion(30, 8), newVersion(31, 4))
}

// ztunnelDryRun tells whether istiod reads the dry-run annotation before it sends a policy to ztunnel.
func (v Version) withholdsZtunnelDryRuns() bool { return v.hasChangeFrom(newVersion(25, 2)) }
