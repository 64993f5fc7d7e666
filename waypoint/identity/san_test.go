package identity

import (
	"net"
	"strings"
	"testing"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestSANMatcher verifies that a matcher checks only the names of its own SAN
// type, and that exact and regex patterns must match the whole name.
func TestSANMatcher(t *testing.T) {
	chain, _ := newTestCA(t, "mesh", nil).issue(t, leafSpec{
		dns:  []string{"api.example.com", "*.wild.example.com"},
		ips:  []net.IP{net.IPv4(10, 0, 0, 1)},
		uris: []string{"spiffe://td/ns/a/sa/b"},
	})
	c := testutil.Must(parseCertificates(chain))[0]
	c.EmailAddresses = []string{"joe@example.com"}
	// These DNS names match no host and no address.
	c.DNSNames = append(c.DNSNames, "*.", "10.0.0.2")
	for _, m := range []struct {
		kind, pattern string
		want          bool
	}{
		{"URI", `"exact":"spiffe://td/ns/a/sa/b"`, true}, {"URI", `"exact":"spiffe://td/ns/a/sa/B"`, false},
		{"URI", `"exact":"spiffe://td/ns/a/sa/B","ignore_case":true`, true},
		{"URI", `"prefix":"spiffe://td/"`, true}, {"URI", `"prefix":"spiffe://tx/"`, false},
		{"URI", `"prefix":"SPIFFE://TD/","ignore_case":true`, true},
		{"URI", `"suffix":"/sa/b"`, true}, {"URI", `"suffix":"/sa"`, false}, {"URI", `"contains":"/ns/a/"`, true},
		{"URI", `"contains":"/ns/b/"`, false},
		{"URI", `"safe_regex":{"regex":"spiffe://td/.*"}`, true},
		{"URI", `"safe_regex":{"regex":"spiffe://td/"}`, false}, {"URI", `"safe_regex":{"regex":"x|spiffe"}`, false},
		{"URI", `"exact":"api.example.com"`, false},
		{"DNS", `"exact":"api.example.com"`, true}, {"DNS", `"exact":"API.example.com"`, true},
		{"DNS", `"exact":"a.wild.example.com"`, true}, {"DNS", `"exact":"a.b.wild.example.com"`, false},
		{"DNS", `"exact":"www.api.example.com"`, false}, {"DNS", `"exact":"wild.example.com"`, false},
		{"DNS", `"exact":".wild.example.com"`, false}, {"DNS", `"prefix":"a.wild"`, false},
		{"DNS", `"exact":"joe@example.com"`, false},
		{"EMAIL", `"exact":"joe@example.com"`, true}, {"EMAIL", `"exact":"jim@example.com"`, false},
		{"IP_ADDRESS", `"exact":"10.0.0.1"`, true}, {"IP_ADDRESS", `"exact":"10.0.0.2"`, false},
		{"IP_ADDRESS", `"exact":"api.example.com"`, false},
	} {
		p := testutil.FromJSON(t, &tlsv3.SubjectAltNameMatcher{}, `{"san_type":"`+m.kind+`","matcher":{`+m.pattern+`}}`)
		matcher, err := newSANMatcher("m", p)
		testutil.NoError(t, err)
		if got := matcher.matches(c); got != m.want {
			t.Errorf("%s %s: matches() = %v, want %v", m.kind, m.pattern, got, m.want)
		}
	}
	for host, want := range map[string]bool{
		"api.example.com": true, "API.EXAMPLE.COM": true, "x.wild.example.com": true, "web.example.com": false,
		"www.api.example.com": false, "example.": false, "10.0.0.1": true, "10.0.0.2": false,
		"::ffff:10.0.0.1": true, "": false,
	} {
		if got := certMatchesHost(c, host); got != want {
			t.Errorf("certMatchesHost(%q) = %v, want %v", host, got, want)
		}
	}
	for text, want := range map[string]string{
		`{"san_type":"OTHER_NAME","matcher":{"exact":"a"}}`: "cannot be matched",
		`{"san_type":"URI"}`: "must use exact, prefix",
		`{"san_type":"URI","matcher":{"safe_regex":{"regex":"("}}}`:     "invalid regular expression",
		`{"san_type":"URI","matcher":{"safe_regex":{"regex":"a)|(b"}}}`: "invalid regular expression",
		`{"san_type":"URI","matcher":{"safe_regex":{"regex":"` + strings.Repeat("a", maxRegexSize+1) +
			`"}}}`: "is too long",
		`{"san_type":"URI","matcher":{"safe_regex":{"regex":"` + strings.Repeat("a", maxRegexSize) + `"}}}`: "",
	} {
		p := testutil.FromJSON(t, &tlsv3.SubjectAltNameMatcher{}, text)
		_, err := newSANMatcher("m", p)
		wantError(t, err, want)
	}
}
