package identity

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestPeerVerifierEnforcesValidationContext(t *testing.T) {
	root := newTestCA(t, "root", nil)
	inter := newTestCA(t, "intermediate", root)
	pem, _ := inter.issue(t, leafSpec{uris: []string{clientID}, dns: []string{"a.example.com"}})
	chain := append(testutil.Must(parseCertificates(pem)), inter.cert)
	hash, spki := sha256.Sum256(chain[0].Raw), sha256.Sum256(chain[0].RawSubjectPublicKeyInfo)
	other := sha256.Sum256([]byte("other"))
	colons := strings.TrimSuffix(strings.ToUpper(fmt.Sprintf("% x", hash)), " ")
	colons = strings.ReplaceAll(colons, " ", ":")
	trusted := func() *tlsv3.CertificateValidationContext {
		return &tlsv3.CertificateValidationContext{TrustedCa: inlineDataSource(root.pem)}
	}
	for _, tc := range []struct {
		name  string
		ctx   func(*tlsv3.CertificateValidationContext)
		after time.Duration
		err   string
	}{
		{name: "plain", ctx: func(*tlsv3.CertificateValidationContext) {}},
		{
			name: "depth 1 allows one intermediate",
			ctx:  func(c *tlsv3.CertificateValidationContext) { c.MaxVerifyDepth = wrapperspb.UInt32(1) },
		},
		{
			name: "depth 0",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.MaxVerifyDepth = wrapperspb.UInt32(0)
			},
			err: "chain has 1 intermediates",
		},
		{
			name: "hash",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.VerifyCertificateHash = []string{hex.EncodeToString(other[:]), hex.EncodeToString(hash[:])}
			},
		},
		{
			name: "hash with colons",
			ctx:  func(c *tlsv3.CertificateValidationContext) { c.VerifyCertificateHash = []string{colons} },
		},
		{
			name: "other hash",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.VerifyCertificateHash = []string{hex.EncodeToString(other[:])}
			},
			err: "pinned certificate",
		},
		{
			name: "either hash or key",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.VerifyCertificateHash = []string{hex.EncodeToString(other[:])}
				c.VerifyCertificateSpki = []string{base64.StdEncoding.EncodeToString(spki[:])}
			},
		},
		{
			name: "neither hash nor key",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.VerifyCertificateHash = []string{hex.EncodeToString(other[:])}
				c.VerifyCertificateSpki = []string{base64.StdEncoding.EncodeToString(other[:])}
			},
			err: "pinned certificate",
		},
		{
			name: "the system's roots",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.TrustedCa = nil
				c.SystemRootCerts = &tlsv3.CertificateValidationContext_SystemRootCerts{}
			},
			err: "rejected (chain)",
		},
		{
			name: "root revoked by itself",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.Crl = inlineDataSource(append(root.issueCRL(t, root.cert.SerialNumber), inter.issueCRL(t)...))
			},
			err: "was revoked",
		},
		{
			name: "an anchor that is no root is not looked up",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.TrustedCa = inlineDataSource(inter.pem)
				c.Crl = inlineDataSource(inter.issueCRL(t, inter.cert.SerialNumber))
			},
		},
		{
			name: "a forged list is called so",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.Crl = inlineDataSource(newTestCA(t, "intermediate", root).issueCRL(t))
			},
			err: `revocation list of "CN=intermediate": x509: `,
		},
		{
			name: "a refusal says which names are wanted",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				testutil.Must(0,
					protojson.Unmarshal(
						[]byte(`{"match_subject_alt_names": [{"exact": "1"}, {"prefix": "2"}, {"suffix": "3"}, {"contains": "4"}, {"safe_regex": {"regex": "5"}}]}`), c))
				c.TrustedCa = inlineDataSource(root.pem)
			},
			err: `matches [exact "1", prefix "2", suffix "3", contains "4", regex "5"]`,
		},
		{
			name: "leaf list only",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.Crl = inlineDataSource(inter.issueCRL(t))
				c.OnlyVerifyLeafCertCrl = true
			},
		},
		{
			name:  "list out of date",
			after: 90 * time.Minute,
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.Crl = inlineDataSource(append(root.issueCRL(t), inter.issueCRL(t)...))
			},
			err: "is only valid from",
		},
		{
			name: "list signed by another",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				c.Crl = inlineDataSource(append(root.issueCRL(t), newTestCA(t, "intermediate", root).issueCRL(t)...))
			},
			err: "revocation list of",
		},
		{
			name: "intermediate as anchor",
			ctx:  func(c *tlsv3.CertificateValidationContext) { c.TrustedCa = inlineDataSource(inter.pem) },
		},
		{
			name: "untyped names",
			ctx: func(c *tlsv3.CertificateValidationContext) {
				testutil.Must(0, protojson.Unmarshal([]byte(`{"match_subject_alt_names": [{"exact": "`+clientID+`"}]}`), c))
				c.TrustedCa = inlineDataSource(root.pem)
			},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			ctx := trusted()
			tc.ctx(ctx)
			v, err := newVerifier(".", "v", ctx)
			testutil.NoError(t, err)
			certs := chain
			now := time.Now()
			// The default leaf would have expired by then, so issue one with a
			// longer lifetime.
			if tc.after > 0 {
				long, _ := inter.issue(t, leafSpec{uris: []string{clientID}, notAfter: now.Add(12 * time.Hour)})
				certs = append(testutil.Must(parseCertificates(long)), inter.cert)
			}
			wantError(t, v.verifyPeer(certs, x509.ExtKeyUsageClientAuth, now.Add(tc.after), nil, nil), tc.err)
		})
	}
}

func TestDNSNameMatch(t *testing.T) {
	for _, tc := range []struct {
		want, have string
		ok         bool
	}{
		{"a.example.com", "a.example.com", true},
		{"A.example.COM", "a.EXAMPLE.com", true},
		{"a.example.com", "*.example.com", true},
		{"a.b.example.com", "*.example.com", false},
		{"example.com", "*.example.com", false},
		{".example.com", "*.example.com", false},
		{"a.example.com", "a*.example.com", false},
		{"a.example.com", "*", false},
		{"com", "*.", false},
		{"a.com", "*.com", true},
	} {
		if got := dnsNameMatch(tc.want, tc.have); got != tc.ok {
			t.Errorf("dnsNameMatch(%s, %s) = %v, want %v", tc.want, tc.have, got, tc.ok)
		}
	}
}

// TestURISANsAreNotNormalized verifies that identities keep their exact bytes,
// which can differ from the form that net/url prints.
func TestURISANsAreNotNormalized(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	const odd = "spiffe://cluster.local/ns/a%2Fb/sa/x%41"
	pem, _ := ca.issue(t, leafSpec{uris: []string{odd}})
	c := testutil.Must(parseCertificates(pem))[0]
	if got := uriSANs(c); len(got) != 1 || got[0] != odd {
		t.Errorf("uriSANs() = %q, want only %q", got, odd)
	}
}

// TestMisencodedURISANsAreIgnored verifies that a name that crypto/x509 does
// not parse as a URI never becomes the peer's identity, even if it is the
// certificate's only or first URI.
func TestMisencodedURISANsAreIgnored(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	const web, admin = "spiffe://cluster.local/ns/shop/sa/web", "spiffe://cluster.local/ns/shop/sa/admin"
	name := func(identifier byte, value string) []byte {
		return append([]byte{identifier, byte(len(value))}, value...)
	}
	dns, uri := name(0x82, "web.shop"), name(uriSANTag, web)
	for what, hidden := range map[string][]byte{
		"constructed":             name(0xa6, admin),
		"constructed, with parts": name(0xa6, "\x16"+string(rune(len(admin)))+admin),
		"of the universal class":  name(0x06, admin),
		"of the private class":    name(0xc6, admin),
		"an other name":           name(0xa0, admin),
		"a directory name":        name(0xa4, admin),
	} {
		for _, tc := range []struct {
			names [][]byte
			want  []string
		}{
			{[][]byte{hidden, uri}, []string{web}},
			{[][]byte{uri, hidden}, []string{web}},
			{[][]byte{hidden, dns}, nil},
		} {
			names := bytes.Join(tc.names, nil)
			san := append([]byte{0x30, 0x81, byte(len(names))}, names...)
			if len(names) < 128 {
				san = append([]byte{0x30, byte(len(names))}, names...)
			}
			pem, _ := ca.issue(t, leafSpec{rawSAN: san})
			c := testutil.Must(parseCertificates(pem))[0]
			if got := uriSANs(c); !slices.Equal(got, tc.want) {
				t.Errorf("%s: uriSANs() = %q, want %q", what, got, tc.want)
			}
			got := peerFromState(&tls.ConnectionState{PeerCertificates: []*x509.Certificate{c}}, nil).URISAN
			if got != strings.Join(tc.want, "") {
				t.Errorf("%s: identity %q, want %q", what, got, tc.want)
			}
		}
	}
}
