package witness

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// Values that no policy is likely to contain.
const (
	nonMatchingName  = "elsewhere"
	otherAccount     = "somebody"
	nonMatchingValue = "other"
)

// Stranger returns an identity in trustDomain that no policy is likely to name.
func Stranger(trustDomain string) string {
	return spiffeIdentity{trustDomain, nonMatchingName, otherAccount}.String()
}

// candidateValues returns the values that test requests should try for the
// request attribute a, with the simplest first. They are derived from the
// values in the given policy constraints. Constraints on other attributes are
// ignored.
func candidateValues(
	a dnf.RequestAttribute, constraints []dnf.Constraint, trustDomain string, issuers []string,
) []candidate {
	var own []dnf.Constraint
	for _, t := range constraints {
		if t.Attribute == a {
			own = append(own, t)
		}
	}
	var out []candidate
	switch a.Kind {
	case dnf.Source:
		out = identityCandidates(own, trustDomain)
	case dnf.Method:
		out = methodCandidates(own)
	case dnf.Host:
		out = testValues(own, hostVariants)
		out = append(out, stringCandidates(nonMatchingName+".example")...)
	case dnf.Path:
		out = testValues(own, generatePathBypassVariants)
		out = append(out, stringCandidates("/", "/"+nonMatchingName)...)
		// Clients never send such paths.
		out = slices.DeleteFunc(out, func(c candidate) bool {
			return !strings.HasPrefix(c.stringValue, "/")
		})
	case dnf.Port:
		out = portCandidates(own)
	case dnf.SourceIP, dnf.RemoteIP, dnf.DestinationIP:
		out = addressCandidates(own)
	case dnf.Token:
		out = tokenCandidates(own, issuers)
	case dnf.Claim, dnf.Metadata:
		for _, v := range testValues(own, nil) {
			// Metadata notation for a list element.
			if strings.HasPrefix(v.stringValue, "[") && strings.HasSuffix(v.stringValue, "]") {
				v.stringValue = strings.Trim(v.stringValue, "[]")
			}
			out = append(out, v, candidate{structuredValue: []any{v.stringValue}},
				candidate{structuredValue: []any{nonMatchingValue, v.stringValue}})
		}
		out = append(out, candidate{stringValue: nonMatchingValue}, candidate{attributeAbsent: true})
	default:
		out = append(testValues(own, nil), candidate{stringValue: nonMatchingValue},
			candidate{attributeAbsent: true})
	}
	return dedupeCandidates(out)
}

// methodCandidates returns the common methods, followed by those that the
// constraints name. It has no misspelled methods, because a proxy rejects them
// before it evaluates policies. HTTP/2 can carry a method in lowercase.
func methodCandidates(constraints []dnf.Constraint) []candidate {
	methods := []string{"GET", "POST", "PUT", "DELETE", "PATCH", "HEAD", "OPTIONS"}
	var lowercase []string
	for _, m := range matchingStrings(collectValues(constraints)) {
		methods = append(methods, strings.ToUpper(m), m)
		lowercase = append(lowercase, strings.ToLower(m))
	}
	// A policy may name all of the common methods.
	return stringCandidates(slices.Concat(methods, []string{"TRACE", "PROPFIND"}, lowercase)...)
}

// collectValues returns all values of the given constraints, with the positive
// values first.
func collectValues(constraints []dnf.Constraint) []string {
	var out []string
	for _, t := range constraints {
		out = append(out, t.Values...)
	}
	for _, t := range constraints {
		out = append(out, t.NotValues...)
	}
	return out
}

// testValues returns test values for one request attribute. The first values
// match the patterns in constraints, and the remaining values differ from them
// only slightly, to test the patterns' boundaries. The optional callback
// extraVariants returns more variants of a value, such as other spellings of a
// path.
func testValues(constraints []dnf.Constraint, extraVariants func(string) []string) []candidate {
	plain := matchingStrings(collectValues(constraints))
	var edges []string
	for _, p := range plain {
		edges = append(edges, nearMissStrings(p)...)
		if extraVariants != nil {
			edges = append(edges, extraVariants(p)...)
		}
	}
	return stringCandidates(append(plain, edges...)...)
}

// matchingStrings returns examples for each of the patterns.
func matchingStrings(patterns []string) (plain []string) {
	for _, c := range patterns {
		plain = append(plain, exampleStringsForPattern(c)...)
	}
	// Also try strings that start with one pattern's prefix and end with
	// another's suffix.
	prefixes, suffixes := literalPrefixesAndSuffixes(patterns)
	for _, a := range prefixes {
		for _, b := range suffixes {
			plain = append(plain, a+b, a+"x"+b)
		}
	}
	return plain
}

// maxWildcardPatternsToPair limits the test values that are built to match two
// policy patterns at the same time. For example, "a*" and "*b" yield the value
// "ab". At most this many prefix patterns are paired with at most this many
// suffix patterns.
const maxWildcardPatternsToPair = 20

// literalPrefixesAndSuffixes returns the literal parts of the prefix patterns
// and of the suffix patterns among constants.
func literalPrefixesAndSuffixes(constants []string) (prefixes, suffixes []string) {
	for _, c := range constants {
		if c == "*" {
			continue
		}
		if strings.HasSuffix(c, "*") && len(prefixes) < maxWildcardPatternsToPair {
			prefixes = append(prefixes, c[:len(c)-1])
		} else if strings.HasPrefix(c, "*") && len(suffixes) < maxWildcardPatternsToPair {
			suffixes = append(suffixes, c[1:])
		}
	}
	return prefixes, suffixes
}

// exampleStringsForPattern returns example strings for the policy value c, with
// its wildcards filled in.
func exampleStringsForPattern(c string) []string {
	switch {
	case strings.Contains(c, "{*}") || strings.Contains(c, "{**}"):
		fill := func(one, many string) string { return strings.NewReplacer("{*}", one, "{**}", many).Replace(c) }
		return []string{fill("x", "x"), fill("x", "x/y"), fill("x", ""), fill("x/y", "x"), fill("", "x")}
	case c == "*":
		return []string{"x"}
	case strings.HasPrefix(c, "*"):
		return []string{"x" + c[1:], c[1:]}
	case strings.HasSuffix(c, "*"):
		return []string{c[:len(c)-1] + "x", c[:len(c)-1]}
	case strings.Contains(c, "*"):
		// Only namespaces support inner wildcards. In other values the * is
		// literal.
		return []string{c, strings.ReplaceAll(c, "*", "x")}
	}
	return []string{c}
}

// nearMissStrings returns variants of s with one character added or removed at
// either end, and with different case.
func nearMissStrings(s string) []string {
	if s == "" {
		return nil
	}
	out := []string{s + "x", s[:len(s)-1], "x" + s, s[1:]}
	if lower := strings.ToLower(s); lower != s {
		return append(out, lower)
	}
	if upper := strings.ToUpper(s); upper != s {
		return append(out, upper)
	}
	return out
}

// hostVariants returns other spellings of the host h, such as with or without a
// port.
func hostVariants(h string) []string {
	name, port, hasPort := strings.Cut(h, ":")
	if hasPort {
		return []string{name, name + ".:" + port}
	}
	return []string{h + ":80", h + ":8080", h + ".", "www." + h}
}

// generatePathBypassVariants returns variations of the URL path p for testing
// whether a policy can be bypassed. Some servers treat them as p itself or as a
// path under p. For /a, examples are /a/, //a, /x/../a and /a;v=1.
func generatePathBypassVariants(p string) []string {
	if !strings.HasPrefix(p, "/") {
		return []string{"/" + p}
	}
	out := []string{
		strings.TrimSuffix(p, "/") + "/", p + "?q=1", p + "/below", "/" + p, "/x/.." + p, "/." + p,
		"/%2f" + p[1:], "/x/..%2f" + p[1:], "/;" + p, p + ";v=1", p + "/..", p + "/..%2fx", "//x/.." + p,
	}
	if i := len(p) - 1; i > 0 {
		out = append(out, p[:i]+"%"+upperHex(p[i]), p[:i]+"%25"+upperHex(p[i]))
	}
	return out
}

func upperHex(c byte) string { return strings.ToUpper(strconv.FormatUint(uint64(c), 16)) }

func portCandidates(constraints []dnf.Constraint) []candidate {
	var out []candidate
	for _, c := range collectValues(constraints) {
		n, err := strconv.Atoi(c)
		if err != nil {
			continue
		}
		out = append(out, stringCandidates(c)...)
		for _, near := range []int{n - 1, n + 1} {
			if near > 0 && near < 1<<16 {
				out = append(out, stringCandidates(strconv.Itoa(near))...)
			}
		}
	}
	return append(out, stringCandidates("80", "8080", "9")...)
}

// addressCandidates returns the first and last address of each range in the
// given constraints, and the adjacent addresses outside the range.
func addressCandidates(constraints []dnf.Constraint) []candidate {
	var out []candidate
	add := func(a netip.Addr) {
		if a.IsValid() {
			out = append(out, stringCandidates(a.String())...)
		}
	}
	for _, p := range parsePrefixes(collectValues(constraints)) {
		first := p.Masked().Addr()
		last := lastAddrInPrefix(p)
		add(first)
		add(last)
		add(first.Prev())
		add(last.Next())
	}
	// TEST-NET-3 and the IPv6 documentation range represent all other
	// addresses.
	return append(out, stringCandidates("203.0.113.7", "2001:db8:ffff::7")...)
}

func lastAddrInPrefix(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// Hosts returns a host for each way in which the host constraints among all can be met
// or missed. It returns nil if there are none.
func Hosts(all []dnf.Constraint) (hosts []string) {
	patterns := collectValues(constraintsOn(all, dnf.Host))
	if patterns == nil {
		return nil
	}
	for _, pattern := range patterns {
		hosts = append(hosts, exampleStringsForPattern(pattern)[0])
	}
	prefixes, suffixes := literalPrefixesAndSuffixes(patterns)
	for _, prefix := range prefixes {
		for _, suffix := range suffixes {
			hosts = append(hosts, prefix+"x"+suffix)
		}
	}
	hosts = append(hosts, nonMatchingName+".example")
	return slices.DeleteFunc(hosts, func(h string) bool { return h == "" })
}

// Addresses is like [Hosts] for the constraints on the given kinds of addresses. The
// result has IPv6 addresses only if a constraint does.
func Addresses(all []dnf.Constraint, kinds ...dnf.AttributeKind) (addresses []netip.Addr) {
	own := constraintsOn(all, kinds...)
	if len(own) == 0 {
		return nil
	}
	hasIPv6 := strings.Contains(strings.Join(collectValues(own), ""), ":")
	lists := newAddressLists(own)
	seen := map[string]bool{}
	for _, c := range addressCandidates(own) {
		a, err := netip.ParseAddr(c.stringValue)
		if err != nil || (a.Is6() && !hasIPv6) {
			continue
		}
		if class := lists.classOf(a); !seen[class] {
			seen[class] = true
			addresses = append(addresses, a)
		}
	}
	return addresses
}

func constraintsOn(all []dnf.Constraint, kinds ...dnf.AttributeKind) []dnf.Constraint {
	return slices.DeleteFunc(slices.Clone(all), func(c dnf.Constraint) bool {
		return !slices.Contains(kinds, c.Attribute.Kind)
	})
}
