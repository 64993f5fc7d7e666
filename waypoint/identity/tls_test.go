package identity

import (
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	waypointID = "spiffe://cluster.local/ns/default/sa/waypoint"
	clientID   = "spiffe://cluster.local/ns/app/sa/client"
)

func newHBONEServerContext(t testing.TB, s *SecretStore) *ServerContext {
	t.Helper()
	return testutil.Must(s.ServerTLS(parseDownstreamContext(t,
		`{`+hboneCommonContextJSON+`, "require_client_certificate": true}`)))
}

func TestHBONEServerVerifiesCertificate(t *testing.T) {
	ca, other := newTestCA(t, "mesh", nil), newTestCA(t, "other", nil)
	server := newHBONEServerContext(t, newWorkloadStore(t, ca, waypointID))
	for _, tc := range []struct {
		name string
		ca   *testCA
		leaf leafSpec
		cfg  func(*tls.Config)
		err  string
	}{
		{name: "good", ca: ca, leaf: leafSpec{uris: []string{clientID}}},
		{
			name: "no extended key usage serves all roles",
			ca:   ca,
			leaf: leafSpec{uris: []string{clientID}, extKeyUsages: []x509.ExtKeyUsage{}},
		},
		{
			name: "wrong trust domain",
			ca:   ca,
			leaf: leafSpec{uris: []string{"spiffe://evil.local/ns/app/sa/client"}},
			err:  `certificate of spiffe://evil.local/ns/app/sa/client rejected (subject alternative names)`,
		},
		{
			name: "trust domain as a prefix only",
			ca:   ca,
			leaf: leafSpec{
				uris: []string{"spiffe://cluster.local.evil/ns/app/sa/client"},
			},
			err: "subject alternative names",
		},
		{
			name: "DNS name instead of URI",
			ca:   ca,
			leaf: leafSpec{dns: []string{"spiffe.cluster.local"}},
			err:  "subject alternative names",
		},
		{name: "unknown root", ca: other, leaf: leafSpec{uris: []string{clientID}}, err: "signed by unknown authority"},
		{
			name: "expired",
			ca:   ca,
			leaf: leafSpec{
				uris:      []string{clientID},
				notBefore: time.Now().Add(-time.Hour),
				notAfter:  time.Now().Add(-time.Second),
			},
			err: "expired",
		},
		{
			name: "not yet valid",
			ca:   ca,
			leaf: leafSpec{
				uris:      []string{clientID},
				notBefore: time.Now().Add(time.Hour),
				notAfter:  time.Now().Add(2 * time.Hour),
			},
			err: "not yet valid",
		},
		{
			name: "server-only certificate",
			ca:   ca,
			leaf: leafSpec{
				uris:         []string{clientID},
				extKeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
			},
			err: "incompatible key usage",
		},
		{
			name: "two identities",
			ca:   ca,
			leaf: leafSpec{
				uris: []string{clientID, "spiffe://cluster.local/ns/app/sa/admin"},
			},
			err: "exactly one URI SAN",
		},
		{
			name: "no certificate",
			ca:   ca,
			leaf: leafSpec{uris: []string{clientID}},
			cfg:  func(c *tls.Config) { c.Certificates = nil },
			err:  "client didn't provide a certificate",
		},
		{
			name: "no ALPN",
			ca:   ca,
			leaf: leafSpec{uris: []string{clientID}},
			cfg:  func(c *tls.Config) { c.NextProtos = nil },
			err:  `client offered ALPN [], but "h2" is required`,
		},
		{
			name: "http/1.1 only",
			ca:   ca,
			leaf: leafSpec{uris: []string{clientID}},
			cfg:  func(c *tls.Config) { c.NextProtos = []string{"http/1.1"} },
			err:  `"h2" is required`,
		},
		{
			name: "TLS 1.2",
			ca:   ca,
			leaf: leafSpec{uris: []string{clientID}},
			cfg:  func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12 },
			err:  "unsupported version",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			chain, key := tc.ca.issue(t, tc.leaf)
			client := &tls.Config{
				Certificates:       []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
				NextProtos:         []string{"h2"},
				InsecureSkipVerify: true, // the server's decision is under test
			}
			if tc.cfg != nil {
				tc.cfg(client)
			}
			srv, _, srvErr, cliErr := runHandshake(t, server.Config(), client)
			wantError(t, srvErr, tc.err)
			if (tc.err == "") != (cliErr == nil) {
				t.Fatalf("client error = %v, want an error = %v", cliErr, tc.err != "")
			}
			if tc.err != "" {
				return
			}
			cs := srv.ConnectionState()
			p := server.AuthenticatedPeer(&cs)
			if p.URISAN != clientID || p.LocalURISAN != waypointID {
				t.Errorf("peer = %+v, want %v to %v over TLS 1.3", p, clientID, waypointID)
			} else if cs.Version != tls.VersionTLS13 {
				t.Errorf("TLS version = %s, want TLS 1.3", tls.VersionName(cs.Version))
			}
			if cs.CurveID != tls.X25519MLKEM768 {
				t.Errorf("key exchange = %v, want X25519MLKEM768, as with Envoy", cs.CurveID)
			}
		})
	}
}

func TestHBONEClientVerifiesCertificate(t *testing.T) {
	ca, other := newTestCA(t, "mesh", nil), newTestCA(t, "other", nil)
	s := newWorkloadStore(t, ca, waypointID)
	client := testutil.Must(s.ClientTLS(parseUpstreamContext(t, `{`+hboneCommonContextJSON+`}`)))
	for _, tc := range []struct {
		name string
		ca   *testCA
		id   string
		alpn []string
		err  string
	}{
		{"good", ca, "spiffe://cluster.local/ns/app/sa/server", []string{"h2"}, ""},
		{"wrong trust domain", ca, "spiffe://other/ns/app/sa/server", []string{"h2"}, "subject alternative names"},
		{"unknown root", other, "spiffe://cluster.local/ns/app/sa/server", []string{"h2"}, "unknown authority"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			chain, key := tc.ca.issue(t, leafSpec{uris: []string{tc.id}})
			var sni string
			server := &tls.Config{
				Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
				NextProtos:   tc.alpn,
				ClientAuth:   tls.RequireAnyClientCert,
				GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
					sni = h.ServerName
					return nil, nil
				},
			}
			srv, cli, _, cliErr := runHandshake(t, server, client.Config(ConnOptions{}))
			wantError(t, cliErr, tc.err)
			if sni != "" {
				t.Errorf("SNI = %q, want none for HBONE", sni)
			}
			if tc.err != "" {
				return
			}
			cs := cli.ConnectionState()
			if p := client.AuthenticatedPeer(&cs); p.URISAN != tc.id || p.LocalURISAN != waypointID {
				t.Errorf("peer = %+v, want %v from %v", p, tc.id, waypointID)
			}
			if got := certIdentity(srv.ConnectionState().PeerCertificates[0]); got != waypointID {
				t.Errorf("client identity at the server = %s, want %v", got, waypointID)
			}
		})
	}
}

func TestRotationKeepsOpenConnections(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	s := newWorkloadStore(t, ca, waypointID)
	server := newHBONEServerContext(t, s)
	peer := newWorkloadStore(t, ca, clientID)
	client := testutil.Must(peer.ClientTLS(parseUpstreamContext(t,
		`{`+hboneCommonContextJSON+`}`))).Config(ConnOptions{})

	srv1, cli1, srvErr, cliErr := runHandshake(t, server.Config(), client)
	wantError(t, srvErr, "")
	wantError(t, cliErr, "")
	before := cli1.ConnectionState().PeerCertificates[0].SerialNumber

	// Both the certificate and the root change.
	ca2 := newTestCA(t, "mesh 2", nil)
	chain, key := ca2.issue(t, leafSpec{uris: []string{waypointID}})
	wantError(t, s.SetWorkloadCert(chain, key), "")
	wantError(t, peer.SetExtraTrustAnchors([]string{string(ca2.pem)}), "")

	_, cli2, srvErr, cliErr := runHandshake(t, server.Config(), client)
	wantError(t, srvErr, "")
	wantError(t, cliErr, "")
	if after := cli2.ConnectionState().PeerCertificates[0].SerialNumber; after.Cmp(before) == 0 {
		t.Error("a new connection got the old certificate")
	}
	if _, err := srv1.Write([]byte("y")); err != nil {
		t.Fatal(err)
	}
	if _, err := cli1.Read(make([]byte, 1)); err != nil {
		t.Errorf("the connection from before the rotation broke: %v", err)
	}

	// After the old root is removed, its certificates are no longer trusted.
	wantError(t, s.SetTrustAnchors(ca2.pem), "")
	_, _, srvErr, _ = runHandshake(t, server.Config(), client)
	wantError(t, srvErr, "unknown authority")
}

func TestNotReadyFailsClosed(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	peer := newWorkloadStore(t, ca, clientID)
	client := testutil.Must(peer.ClientTLS(parseUpstreamContext(t,
		`{`+hboneCommonContextJSON+`}`))).Config(ConnOptions{})
	s := NewStore(StoreOptions{})
	server := newHBONEServerContext(t, s)
	_, _, srvErr, _ := runHandshake(t, server.Config(), client)
	wantError(t, srvErr, `secret "default" is not ready: not received yet`)

	chain, key := ca.issue(t, leafSpec{uris: []string{waypointID}})
	wantError(t, s.SetWorkloadCert(chain, key), "")
	_, _, srvErr, _ = runHandshake(t, server.Config(), client)
	wantError(t, srvErr, `secret "ROOTCA" is not ready`)
	wantError(t, server.CheckSecrets(), `secret "ROOTCA" is not ready`)

	wantError(t, s.SetTrustAnchors(ca.pem), "")
	wantError(t, server.CheckSecrets(), "")
	_, _, srvErr, _ = runHandshake(t, server.Config(), client)
	wantError(t, srvErr, "")
}

// TestClientWithoutCertificateFails verifies that a client whose certificate
// has not arrived fails the handshake, even if the server does not request a
// client certificate.
func TestClientWithoutCertificateFails(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	s := NewStore(StoreOptions{})
	wantError(t, s.SetTrustAnchors(ca.pem), "")
	client := testutil.Must(s.ClientTLS(parseUpstreamContext(t, `{`+hboneCommonContextJSON+`}`)))
	chain, key := ca.issue(t, leafSpec{uris: []string{clientID}})
	_, _, _, cliErr := runHandshake(t, &tls.Config{
		Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
	},
		client.Config(ConnOptions{}))
	wantError(t, cliErr, `secret "default" is not ready`)
}

func TestUpstreamSANVerification(t *testing.T) {
	ca := newTestCA(t, "web", nil)
	s := NewStore(StoreOptions{RootDir: t.TempDir()})
	defer s.Close()
	writeFile(t, ca.pem, s.rootDir, "ca.pem")
	chain, key := ca.issue(t, leafSpec{
		dns: []string{"api.example.com", "*.wild.example.com"},
		ips: []net.IP{net.IPv4(127, 0, 0, 1)},
	})
	server := &tls.Config{Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))}}
	context := func(matcher, rest string) string {
		return `{"common_tls_context": {"tls_params": {"tls_maximum_protocol_version": "TLSv1_3"}, "combined_validation_context": {"default_validation_context": {"match_typed_subject_alt_names": [` +
			matcher + `]}, "validation_context_sds_secret_config": {"name": "file-root:ca.pem"}}}` + rest + `}`
	}
	for _, tc := range []struct {
		name, matcher, rest string
		o                   ConnOptions
		err                 string
	}{
		{name: "chain alone"},
		{name: "exact", matcher: `{"san_type": "DNS", "matcher": {"exact": "api.example.com"}}`},
		{name: "exact by wildcard", matcher: `{"san_type": "DNS", "matcher": {"exact": "a.wild.example.com"}}`},
		{
			name:    "wildcard is one label",
			matcher: `{"san_type": "DNS", "matcher": {"exact": "a.b.wild.example.com"}}`,
			err:     "none of",
		},
		{
			name:    "any of",
			matcher: `{"san_type": "URI", "matcher": {"exact": "api.example.com"}}, {"san_type": "DNS", "matcher": {"suffix": ".example.com"}}`,
		},
		{name: "kind matters", matcher: `{"san_type": "URI", "matcher": {"exact": "api.example.com"}}`, err: "none of"},
		{name: "IP", matcher: `{"san_type": "IP_ADDRESS", "matcher": {"exact": "127.0.0.1"}}`},
		{
			name:    "contains, ignoring case",
			matcher: `{"san_type": "DNS", "matcher": {"contains": "EXAMPLE", "ignore_case": true}}`,
		},
		{
			name:    "regex is anchored",
			matcher: `{"san_type": "DNS", "matcher": {"safe_regex": {"regex": "api"}}}`,
			err:     "none of",
		},
		{name: "regex", matcher: `{"san_type": "DNS", "matcher": {"safe_regex": {"regex": "api\\..*"}}}`},
		{name: "SNI is verified", rest: `, "sni": "api.example.com", "auto_sni_san_validation": true`},
		{name: "SNI is refused", rest: `, "sni": "web.example.com", "auto_sni_san_validation": true`, err: "none of"},
		{
			name: "host SNI",
			rest: `, "auto_host_sni": true, "auto_sni_san_validation": true`,
			o:    ConnOptions{HostName: "no.example.com"},
			err:  "none of",
		},
		{name: "verify hosts", o: ConnOptions{ExpectedServerNames: []string{"api.example.com"}}},
		{
			name:    "verify hosts and matchers both",
			matcher: `{"san_type": "DNS", "matcher": {"exact": "api.example.com"}}`,
			o:       ConnOptions{ExpectedServerNames: []string{"x.example.com"}},
			err:     "none of",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := testutil.Must(s.ClientTLS(parseUpstreamContext(t, context(tc.matcher, tc.rest))))
			_, _, _, err := runHandshake(t, server, c.Config(tc.o))
			wantError(t, err, tc.err)
		})
	}
}

func TestRevokedCertificatesAreRejected(t *testing.T) {
	root := newTestCA(t, "root", nil)
	inter := newTestCA(t, "intermediate", root)
	s := newWorkloadStore(t, root, waypointID)
	server := newHBONEServerContext(t, s)
	chain, key := inter.issue(t, leafSpec{uris: []string{clientID}})
	serial := testutil.Must(parseCertificates(chain))[0].SerialNumber
	client := &tls.Config{
		Certificates:       []tls.Certificate{testutil.Must(tls.X509KeyPair(append(chain, inter.pem...), key))},
		NextProtos:         []string{"h2"},
		InsecureSkipVerify: true,
	}
	lists := func(parts ...[]byte) []byte {
		var out []byte
		for _, p := range parts {
			out = append(out, p...)
		}
		return out
	}
	for _, tc := range []struct {
		name string
		crl  []byte
		err  string
	}{
		{"none configured", nil, ""},
		{"nobody revoked", lists(root.issueCRL(t), inter.issueCRL(t)), ""},
		{"leaf revoked", lists(root.issueCRL(t), inter.issueCRL(t, serial)), "was revoked"},
		{"intermediate revoked", lists(root.issueCRL(t, inter.cert.SerialNumber), inter.issueCRL(t)), "was revoked"},
		{"issuer without a list", root.issueCRL(t), "no revocation list for issuer"},
		{"somebody else revoked", lists(root.issueCRL(t), inter.issueCRL(t, big.NewInt(1<<40))), ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			wantError(t, s.SetCRL(tc.crl), "")
			_, _, err, _ := runHandshake(t, server.Config(), client)
			wantError(t, err, tc.err)
		})
	}
	if err := s.SetCRL([]byte("rubbish")); err == nil {
		t.Error("SetCRL() with invalid PEM succeeded, want an error")
	}
}

func TestInvalidServerContextsAreRejected(t *testing.T) {
	s := newWorkloadStore(t, newTestCA(t, "mesh", nil), waypointID)
	for _, tc := range []struct{ name, text, err string }{
		{
			"no validation",
			`{"common_tls_context": {"tls_certificate_sds_secret_configs": [{"name": "default"}]}, "require_client_certificate": true}`, "require_client_certificate: requires a validation context",
		},
		{"no certificate", `{"common_tls_context": {}}`, "a server needs a certificate"},
		{
			"untrusted chains",
			`{"common_tls_context": {"tls_certificate_sds_secret_configs": [{"name": "default"}], "validation_context": {"trust_chain_verification": "ACCEPT_UNTRUSTED"}}}`,
			"common_tls_context.validation_context.trust_chain_verification: only VERIFY_TRUST_CHAIN",
		},
		{
			"names without CA",
			`{"common_tls_context": {"tls_certificate_sds_secret_configs": [{"name": "default"}], "validation_context": {"match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"exact": "a"}}]}}}`,
			"requires trusted_ca",
		},
		{
			"bad regex in the default context",
			`{"common_tls_context": {"tls_certificate_sds_secret_configs": [{"name": "default"}], "combined_validation_context": {"default_validation_context": {"match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"safe_regex": {"regex": "("}}}]}, "validation_context_sds_secret_config": {"name": "ROOTCA"}}}}`,
			"combined_validation_context.default_validation_context.match_typed_subject_alt_names[0].matcher.safe_regex",
		},
		{
			"custom handshaker",
			`{"common_tls_context": {"tls_certificate_sds_secret_configs": [{"name": "default"}], "custom_handshaker": {"name": "x"}}}`, "custom_handshaker",
		},
		{
			"provider instance",
			`{"common_tls_context": {"tls_certificate_provider_instance": {"instance_name": "x"}}}`,
			"tls_certificate_provider_instance: this field is not supported",
		},
		{
			"versions", `{"common_tls_context": {"tls_params": {"tls_minimum_protocol_version": "TLSv1_3", "tls_maximum_protocol_version": "TLSv1_2"}, "tls_certificate_sds_secret_configs": [{"name": "default"}]}}`, "above the maximum",
		},
		{
			"private key provider",
			`{"common_tls_context": {"tls_certificates": [{"private_key_provider": {"provider_name": "cryptomb"}}]}}`,
			`provider "cryptomb" is not available`,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, err := s.ServerTLS(parseDownstreamContext(t, tc.text))
			wantError(t, err, tc.err)
		})
	}
	_, err := s.ServerTLS(parseDownstreamContext(t, `{`+hboneCommonContextJSON+`}`))
	wantError(t, err, "require_client_certificate: must be true")
}

// TestNoValidationAcceptsAnyServer verifies that, as in Envoy, a client context
// without a validation context accepts any server.
func TestNoValidationAcceptsAnyServer(t *testing.T) {
	s := NewStore(StoreOptions{})
	c := testutil.Must(s.ClientTLS(parseUpstreamContext(t,
		`{"common_tls_context": {"key_log": {"path": "/tmp/k"}}, "allow_renegotiation": true}`)))
	chain, key := newTestCA(t, "any", nil).issue(t, leafSpec{dns: []string{"any"}})
	_, _, _, err := runHandshake(t, &tls.Config{
		Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
	}, c.Config(ConnOptions{}))
	wantError(t, err, "")
}

func TestUnknownFieldsAreRejected(t *testing.T) {
	s := newWorkloadStore(t, newTestCA(t, "mesh", nil), waypointID)
	m := parseDownstreamContext(t, `{`+hboneCommonContextJSON+`, "require_client_certificate": true}`)
	// Simulate field 1000 of a later API version.
	m.CommonTlsContext.ProtoReflect().SetUnknown([]byte{0xc0, 0x3e, 0x01})
	_, err := s.ServerTLS(m)
	wantError(t, err, "common_tls_context.(unknown fields)")
}

func TestFIPSPolicyRestrictsHandshake(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	s := newWorkloadStore(t, ca, waypointID)
	text := strings.Replace(hboneCommonContextJSON, `"tls_params": {`,
		`"tls_params": {"compliance_policies": ["FIPS_202205"], `, 1)
	c := testutil.Must(s.ServerTLS(parseDownstreamContext(t, `{`+text+`, "require_client_certificate": true}`)))
	chain, key := ca.issue(t, leafSpec{uris: []string{clientID}})
	srv, _, err, _ := runHandshake(t, c.Config(), &tls.Config{
		NextProtos:         []string{"h2"},
		InsecureSkipVerify: true,
		Certificates:       []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
	})
	wantError(t, err, "")
	// The choice between these curves depends on the Go release.
	if id := srv.ConnectionState().CurveID; id != tls.CurveP256 && id != tls.CurveP384 {
		t.Errorf("curve = %v, want P-256 or P-384", id)
	}
	if err := c.params.checkNegotiatedCipherSuite(&tls.ConnectionState{
		CipherSuite: tls.TLS_CHACHA20_POLY1305_SHA256,
	}); err == nil {
		t.Error("checkNegotiatedCipherSuite(ChaCha20) under FIPS succeeded, want an error")
	}
	_, err = s.ServerTLS(parseDownstreamContext(t, strings.Replace(`{`+text+`}`, "FIPS_202205", "CNSA2_202603", 1)))
	wantError(t, err, "CNSA2_202603 is not supported")
}
