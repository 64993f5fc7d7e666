package identity

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/xdsmatch"
)

// maxRegexSize limits the length of a SAN regular expression, in bytes. Istio's
// patterns are trust domain prefixes of a few dozen bytes. RE2 runs in linear
// time, so the limit only restricts the memory of the compiled expression.
const maxRegexSize = 8 << 10

// A sanMatcher matches certificates that have a subject alternative name of a
// given type that fits a pattern.
type sanMatcher struct {
	sanTypes []tlsv3.SubjectAltNameMatcher_SanType
	// exactName is set for exact matchers. DNS names are compared with it using
	// wildcard rules.
	exactName   string
	pattern     authz.Pattern
	description string // for error messages
}

func (m sanMatcher) matches(c *x509.Certificate) bool {
	for _, kind := range m.sanTypes {
		for _, name := range sansOfType(c, kind) {
			if m.pattern.Match(name) ||
				(kind == tlsv3.SubjectAltNameMatcher_DNS && m.exactName != "" && dnsNameMatch(m.exactName, name)) {
				return true
			}
		}
	}
	return false
}

func sansOfType(c *x509.Certificate, kind tlsv3.SubjectAltNameMatcher_SanType) (names []string) {
	switch kind {
	case tlsv3.SubjectAltNameMatcher_URI:
		return uriSANs(c)
	case tlsv3.SubjectAltNameMatcher_DNS:
		return c.DNSNames
	case tlsv3.SubjectAltNameMatcher_EMAIL:
		return c.EmailAddresses
	case tlsv3.SubjectAltNameMatcher_IP_ADDRESS:
		for _, ip := range c.IPAddresses {
			names = append(names, ip.String())
		}
	}
	return names
}

// newSANMatcher compiles one entry of match_typed_subject_alt_names.
func newSANMatcher(path string, m *tlsv3.SubjectAltNameMatcher) (sanMatcher, error) {
	if !slices.Contains(allSANTypes, m.GetSanType()) {
		return sanMatcher{},
			fieldErrorf(path+".san_type", "%v cannot be matched; use URI, DNS, EMAIL or IP_ADDRESS", m.GetSanType())
	}
	return compileSANMatcher(path+".matcher", m.GetMatcher(), m.GetSanType())
}

// allSANTypes lists the supported SAN types. Envoy's deprecated, untyped
// match_subject_alt_names checks all of them.
var allSANTypes = []tlsv3.SubjectAltNameMatcher_SanType{
	tlsv3.SubjectAltNameMatcher_DNS, tlsv3.SubjectAltNameMatcher_URI,
	tlsv3.SubjectAltNameMatcher_EMAIL, tlsv3.SubjectAltNameMatcher_IP_ADDRESS,
}

func compileSANMatcher(
	path string, m *matcherv3.StringMatcher, kinds ...tlsv3.SubjectAltNameMatcher_SanType,
) (out sanMatcher, err error) {
	if size := len(m.GetSafeRegex().GetRegex()); size > maxRegexSize {
		return out, fieldErrorf(path+".safe_regex", "is too long: %d bytes, but the limit is %d", size, maxRegexSize)
	}
	out = sanMatcher{sanTypes: kinds, exactName: m.GetExact()}
	out.pattern, err = xdsmatch.String(m)
	switch {
	case errors.Is(err, xdsmatch.ErrUnsupported):
		return out, fieldErrorf(path, "%v", err)
	case err != nil:
		return out, fieldErrorf(path+".safe_regex", "invalid regular expression: %v", err)
	}
	out.description = out.pattern.String()
	switch {
	case m.GetExact() != "":
		out.description = fmt.Sprintf("exact %q", m.GetExact())
	case m.GetContains() != "":
		out.description = fmt.Sprintf("contains %q", m.GetContains())
	}
	return out, nil
}

// dnsNameMatch reports whether hostName matches certName, a DNS name from a
// certificate, ignoring case. certName may start with a whole-label wildcard
// (RFC 9525, section 6.3). Envoy also accepts wildcards inside a label, such as
// "w*.example.com". The RFC has withdrawn those, and they do not match here.
func dnsNameMatch(hostName, certName string) bool {
	hostName = strings.ToLower(hostName)
	certName = strings.ToLower(certName)
	if hostName == certName {
		return true
	}
	rest, wildcard := strings.CutPrefix(certName, "*.")
	if !wildcard || rest == "" {
		return false
	}
	label, tail, ok := strings.Cut(hostName, ".")
	return ok && label != "" && tail == rest
}

// certMatchesHost reports whether c is valid for host, which is a DNS name or
// an IP address. It implements auto_sni_san_validation and auto_san_validation.
func certMatchesHost(c *x509.Certificate, host string) bool {
	if ip := net.ParseIP(host); ip != nil {
		return slices.ContainsFunc(c.IPAddresses, ip.Equal)
	}
	return slices.ContainsFunc(c.DNSNames, func(name string) bool { return dnsNameMatch(host, name) })
}
