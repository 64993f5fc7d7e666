package identity

import (
	"crypto/tls"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestHBONEPortChecksCertificateALPNAndSNI verifies which clients the HBONE
// port accepts, based on their certificate, ALPN and SNI.
func TestHBONEPortChecksCertificateALPNAndSNI(t *testing.T) {
	ca, other := newTestCA(t, "mesh", nil), newTestCA(t, "other", nil)
	s := newWorkloadStore(t, ca, waypointID)
	shows := func(from *testCA, names ...string) []tls.Certificate {
		chain, key := from.issue(t, leafSpec{uris: names})
		return []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))}
	}
	h2 := []string{"h2"}
	for name, c := range map[string]*struct {
		also   string
		client tls.Config
		err    string
	}{
		"with a certificate of the mesh": {``, tls.Config{Certificates: shows(ca, clientID), NextProtos: h2}, ""},
		"without one":                    {``, tls.Config{NextProtos: h2}, "certificate"},
		"with one of somebody else": {
			``, tls.Config{Certificates: shows(other, clientID), NextProtos: h2}, "unknown authority",
		},
		"with two identities": {
			``, tls.Config{Certificates: shows(ca, clientID, waypointID), NextProtos: h2}, "exactly one URI SAN",
		},
		"with another URI": {
			``, tls.Config{Certificates: shows(ca, "https://a.example"), NextProtos: h2}, "subject alternative names",
		},
		"with another protocol": {``, tls.Config{Certificates: shows(ca, clientID)}, `"h2" is required`},
		"without a name, which is required": {
			`,"require_sni":true`, tls.Config{Certificates: shows(ca, clientID), NextProtos: h2}, "no SNI",
		},
		"with a name, which is required": {
			`,"require_sni":true`,
			tls.Config{Certificates: shows(ca, clientID), NextProtos: h2, ServerName: "a.example"}, "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			server := testutil.Must(s.ServerTLS(parseDownstreamContext(t,
				`{`+hboneCommonContextJSON+`, "require_client_certificate": true`+c.also+`}`)))
			c.client.InsecureSkipVerify = true // only the client is being verified
			_, _, err, seen := runHandshake(t, server.Config(), &c.client)
			wantError(t, err, c.err)
			if (seen != nil) != (c.err != "") {
				t.Errorf("client error = %v, want an error = %v", seen, c.err != "")
			}
		})
	}
}

// TestSecretExpiresWithLeafOrEarliestRoot verifies that a certificate expires
// with its leaf, and a trust bundle with its earliest root. Readiness and
// metrics rely on these times.
func TestSecretExpiresWithLeafOrEarliestRoot(t *testing.T) {
	ca, other := newTestCA(t, "mesh", nil), newTestCA(t, "other", nil)
	chain, _ := ca.issue(t, leafSpec{notAfter: time.Now().Add(time.Minute)})
	leafs := testutil.Must(parseCertificates(chain))
	if end, ok := (SecretStatus{Chain: leafs}).Expiry(); !ok || !end.Equal(leafs[0].NotAfter) {
		t.Errorf("Expiry() = %v, %v, want %v, true", end, ok, leafs[0].NotAfter)
	}
	early := *other.cert
	early.NotAfter = ca.cert.NotAfter.Add(-time.Minute)
	for _, anchors := range [][]*testCA{{ca, {cert: &early}}, {{cert: &early}, ca}} {
		s := SecretStatus{}
		for _, a := range anchors {
			s.TrustedRoots = append(s.TrustedRoots, a.cert)
		}
		if end, ok := s.Expiry(); !ok || !end.Equal(early.NotAfter) {
			t.Errorf("Expiry() = %v, %v, want %v, true", end, ok, early.NotAfter)
		}
	}
	if _, ok := (SecretStatus{}).Expiry(); ok {
		t.Error("Expiry() of an empty status is set, want none")
	}
}

// TestReadDataSource verifies reading from inline data, files and environment
// variables.
func TestReadDataSource(t *testing.T) {
	root := t.TempDir()
	writeFile(t, []byte("of a file"), root, "a.pem")
	t.Setenv("CERTIFICATE", "of the environment")
	for want, ds := range map[string]*corev3.DataSource{
		"": nil, "bytes": inlineDataSource([]byte("bytes")),
		"text":               {Specifier: &corev3.DataSource_InlineString{InlineString: "text"}},
		"of a file":          {Specifier: &corev3.DataSource_Filename{Filename: "a.pem"}},
		"of the environment": {Specifier: &corev3.DataSource_EnvironmentVariable{EnvironmentVariable: "CERTIFICATE"}},
	} {
		if got, err := readDataSource(root, ds); err != nil || string(got) != want {
			t.Errorf("readDataSource(%v) = %q, %v, want %q", ds, got, err, want)
		}
	}
	for _, ds := range []*corev3.DataSource{
		{Specifier: &corev3.DataSource_Filename{Filename: "b.pem"}},
		{Specifier: &corev3.DataSource_Filename{Filename: "."}},
		{Specifier: &corev3.DataSource_EnvironmentVariable{EnvironmentVariable: "NO_SUCH_CERTIFICATE"}},
	} {
		if got, err := readDataSource(root, ds); err == nil {
			t.Errorf("readDataSource(%v) = %q, want an error", ds, got)
		}
	}
}
