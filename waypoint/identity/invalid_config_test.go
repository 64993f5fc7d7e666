package identity

import (
	"crypto/tls"
	"encoding/json"
	"net"
	"strings"
	"testing"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// quoteJSON returns b as a JSON string literal.
func quoteJSON(b []byte) string { return string(testutil.Must(json.Marshal(string(b)))) }

// TestInvalidClientContextsAreRejected verifies that an invalid upstream TLS
// context is rejected as a whole, with an error that names the field.
func TestInvalidClientContextsAreRejected(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	chain, key := ca.issue(t, leafSpec{})
	_, other := ca.issue(t, leafSpec{})
	s := newWorkloadStore(t, ca, waypointID)
	trusted := `"trusted_ca": {"inline_string": ` + quoteJSON(ca.pem) + `}`
	for _, c := range []struct{ common, err string }{
		{`"tls_certificate_sds_secret_configs": [{}]`, "tls_certificate_sds_secret_configs[0].name: must not be empty"},
		{`"tls_certificates": [{"password": {"inline_string": "x"}}]`, "tls_certificates[0].password: encrypted"},
		{`"tls_certificates": [{"pkcs12": {"inline_string": "x"}}]`, "tls_certificates[0].pkcs12: not supported"},
		{
			`"tls_certificates": [{"certificate_chain": {"filename": "none.pem"}}]`,
			"tls_certificates[0].certificate_chain: ",
		},
		{
			`"tls_certificates": [{"certificate_chain": {"inline_string": ` + quoteJSON(chain) +
				`}, "private_key": {"filename": "none.pem"}}]`, "tls_certificates[0].private_key: ",
		},
		{
			`"tls_certificates": [{"certificate_chain": {"inline_string": ` + quoteJSON(chain) +
				`}, "private_key": {"inline_string": ` + quoteJSON(other) + `}}]`, "private key does not match",
		},
		{
			`"tls_certificates": [{"certificate_chain": {"inline_string": ` + quoteJSON(chain) +
				`}, "private_key": {"inline_string": ` + quoteJSON(key) +
				`}, "private_key_provider": {"provider_name": "cryptomb"}}]`, `provider "cryptomb"`,
		},
		{`"validation_context_sds_secret_config": {}`, "validation_context_sds_secret_config.name: must not be empty"},
		{
			`"combined_validation_context": {"default_validation_context": {}}`,
			"validation_context_sds_secret_config: is missing",
		},
		{
			`"combined_validation_context": {"default_validation_context": {"verify_certificate_hash": ["ab"]}, "validation_context_sds_secret_config": {"name": "x"}}`, "verify_certificate_hash[0]: ",
		},
		{
			`"combined_validation_context": {"default_validation_context": {"match_subject_alt_names": [{"exact": "a"}, {}]}, "validation_context_sds_secret_config": {"name": "x"}}`, "default_validation_context.match_subject_alt_names[1]: must use exact, prefix",
		},
		{`"validation_context": {"trusted_ca": {"filename": "none.pem"}}`, "trusted_ca: "},
		{`"validation_context": {"trusted_ca": {"inline_string": "none"}}`, "trusted_ca: no PEM certificate"},
		{`"validation_context": {"verify_certificate_hash": ["zz"]}`, "verify_certificate_hash[0]: "},
		{`"validation_context": {"verify_certificate_spki": ["YWI="]}`, "verify_certificate_spki[0]: "},
		{`"validation_context": {"crl": {"inline_string": "x"}}`, "crl: requires trusted_ca"},
		{`"validation_context": {` + trusted + `, "crl": {"inline_string": "x"}}`, "crl: no PEM revocation list"},
		{
			`"validation_context": {` + trusted +
				`, "crl": {"inline_string": "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n"}}`,
			"crl: revocation list 0",
		},
		{`"validation_context": {` + trusted + `, "crl": {"filename": "none.pem"}}`, "crl: "},
		{
			`"validation_context": {` + trusted + `, "match_subject_alt_names": [{"safe_regex": {"regex": "("}}]}`,
			"match_subject_alt_names[0].safe_regex",
		},
		{
			`"validation_context": {` + trusted +
				`, "match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {}}]}`, "must use exact, prefix",
		},
		{
			`"validation_context": {` + trusted + `, "match_typed_subject_alt_names": [{"matcher": {"exact": "a"}}]}`,
			"san_type: ",
		},
	} {
		got, err := s.ClientTLS(parseUpstreamContext(t, `{"common_tls_context": {`+c.common+`}}`))
		if err == nil || !strings.Contains(err.Error(), c.err) {
			t.Errorf("compiling %s: error = %v, want %s", c.common, err, c.err)
		} else if got != nil {
			t.Errorf("compiling %s returned a result with its error, want nil", c.common)
		}
	}
	_, err := s.ClientTLS(parseUpstreamContext(t, `{"common_tls_context": {}, "auto_sni_san_validation": true}`))
	wantError(t, err, "auto_sni_san_validation: requires a validation context")
}

// TestWrongSecretTypeFailsHandshake verifies that handshakes fail if a secret
// exists but does not have the content that the context needs.
func TestWrongSecretTypeFailsHandshake(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	s := newWorkloadStore(t, ca, waypointID)
	empty := testutil.FromJSON(t, &tlsv3.Secret{}, `{"name": "names", "validation_context": {}}`)
	wantError(t, s.SetXDSSecret("names", "1", empty), "")
	for _, c := range []struct{ common, err string }{
		{`"tls_certificate_sds_secret_configs": [{"name": "ROOTCA"}]`, `secret "ROOTCA" is not a certificate`},
		{`"validation_context_sds_secret_config": {"name": "default"}`, `secret "default" is not a validation context`},
		{`"validation_context_sds_secret_config": {"name": "names"}`, `secret "names" has no trusted CA`},
		{
			`"combined_validation_context": {"default_validation_context": {"match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"exact": "a"}}]}, "validation_context_sds_secret_config": {"name": "names"}}`, `requires trusted_ca`,
		},
	} {
		context := testutil.Must(s.ClientTLS(parseUpstreamContext(t, `{"common_tls_context": {`+c.common+`}}`)))
		wantError(t, context.CheckSecrets(), c.err)
		chain, key := ca.issue(t, leafSpec{dns: []string{"a"}})
		_, _, _, err := runHandshake(t, &tls.Config{
			Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
		}, context.Config(ConnOptions{}))
		wantError(t, err, c.err)
	}
}

// TestSelectionAmongMultipleCertificates verifies that servers and clients
// present the first certificate that the peer supports, and otherwise fall back
// to the first certificate.
func TestSelectionAmongMultipleCertificates(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	s := newWorkloadStore(t, ca, waypointID)
	var certificates []string
	for _, name := range []string{"a.example", "b.example"} {
		chain, key := ca.issue(t, leafSpec{dns: []string{name}})
		certificates = append(certificates, `{"certificate_chain": {"inline_string": `+quoteJSON(chain)+
			`}, "private_key": {"inline_string": `+quoteJSON(key)+`}}`)
	}
	common := `{"common_tls_context": {"tls_certificates": [` + strings.Join(certificates, ", ") + `]`
	server := testutil.Must(s.ServerTLS(parseDownstreamContext(t,
		common+`, "alpn_protocols": ["h2"], "validation_context_sds_secret_config": {"name": "ROOTCA"}}, "require_client_certificate": true}`)))
	chain, key := ca.issue(t, leafSpec{uris: []string{clientID}})
	shown := []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))}
	for sni, want := range map[string]string{
		"a.example": "a.example", "b.example": "b.example", "c.example": "a.example",
	} {
		_, cli, _, err := runHandshake(t, server.Config(), &tls.Config{
			ServerName:         sni,
			InsecureSkipVerify: true,
			NextProtos:         []string{"h2"},
			Certificates:       shown,
		})
		wantError(t, err, "")
		if got := cli.ConnectionState().PeerCertificates[0].DNSNames[0]; got != want {
			t.Errorf("certificate for SNI %s = %s, want %v", sni, got, want)
		}
	}
	client := testutil.Must(s.ClientTLS(parseUpstreamContext(t, common+`}}`)))
	// The second scheme matches neither certificate.
	for _, schemes := range [][]tls.SignatureScheme{{tls.ECDSAWithP256AndSHA256}, {tls.PSSWithSHA256}} {
		c, err := client.Config(ConnOptions{}).GetClientCertificate(&tls.CertificateRequestInfo{
			Version:          tls.VersionTLS13,
			SignatureSchemes: schemes,
		})
		if err != nil || c.Leaf.DNSNames[0] != "a.example" {
			t.Errorf("GetClientCertificate(%v) error = %v, want the certificate for a.example", schemes, err)
		}
	}
}

// TestConnectionOptionsOverrideContext verifies that per-connection options
// take precedence over the cluster's TLS context.
func TestConnectionOptionsOverrideContext(t *testing.T) {
	s := NewStore(StoreOptions{})
	c := testutil.Must(s.ClientTLS(parseUpstreamContext(t,
		`{"common_tls_context": {"alpn_protocols": ["h2"]}, "sni": "cluster.example", "auto_host_sni": true}`)))
	for _, o := range []struct {
		ConnOptions
		name string
	}{
		{ConnOptions{}, "cluster.example"},
		{ConnOptions{HostName: "host.example"}, "host.example"},
		{ConnOptions{HostName: "host.example", SNI: "client.example"}, "client.example"},
	} {
		if cfg := c.Config(o.ConnOptions); cfg.ServerName != o.name || strings.Join(cfg.NextProtos, " ") != "h2" {
			t.Errorf("Config(%+v): server name, ALPN = %q, %q, want %q, h2",
				o.ConnOptions, cfg.ServerName, cfg.NextProtos, o.name)
		}
	}
	chain, key := newTestCA(t, "a", nil).issue(t, leafSpec{dns: []string{"a.example"}})
	_, _, _, err := runHandshake(t, &tls.Config{
		Certificates: []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
	}, c.Config(ConnOptions{ExpectedServerNames: []string{"a.example"}}))
	wantError(t, err, "auto_san_validation requires a validation context")
}

// TestInvalidSDSSecretsAreRejected verifies that unusable secrets from an SDS
// server, such as the SPIRE agent, are rejected and that the previous secret
// stays active.
func TestInvalidSDSSecretsAreRejected(t *testing.T) {
	ca, next := newTestCA(t, "mesh", nil), newTestCA(t, "next", nil)
	s := newWorkloadStore(t, ca, waypointID)
	validation := func(text string) *tlsv3.Secret {
		return testutil.FromJSON(t, &tlsv3.Secret{}, `{"name": "ROOTCA", "validation_context": `+text+`}`)
	}
	const spiffe = `{"custom_validator_config": {"name": "envoy.tls.cert_validator.spiffe", "typed_config": {"@type": "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.SPIFFECertValidatorConfig", "trust_domains": [`
	for _, c := range []struct{ context, err string }{
		{`{}`, "it contains no root certificates"},
		{`{"trusted_ca": {"filename": "none.pem"}}`, "none.pem"},
		{`{"trusted_ca": {"inline_string": "x"}}`, "no PEM certificate"},
		{spiffe + `]}}}`, "no trust domain is configured"},
		{spiffe + `{"name": "a.example"}]}}}`, `trust domain "a.example" has no root certificates`},
		{spiffe + `{"name": "a.example", "trust_bundle": {"filename": "none.pem"}}]}}}`, "trust domain a.example: "},
		{
			spiffe + `{"name": "a.example", "trust_bundle": {"inline_string": ` + quoteJSON(ca.pem) +
				`}}, {"name": "b.example", "trust_bundle": {"inline_string": "x"}}]}}}`,
			`trust domain "b.example": no PEM certificate`,
		},
		{
			`{"custom_validator_config": {"name": "mine", "typed_config": {"@type": "type.googleapis.com/google.protobuf.Empty"}}}`, "validator mine: ",
		},
	} {
		wantError(t, applyRootsSecret(s, validation(c.context)), c.err)
		a := s.ensure(TrustBundleSecretName, false).current.Load().TrustedRoots
		if len(a) != 1 || !a[0].Equal(ca.cert) {
			t.Errorf("%s: the trusted roots changed, want the old ones kept", c.context)
		}
	}
	wantError(t, applyRootsSecret(s, validation(`{"trusted_ca": {"inline_string": `+quoteJSON(next.pem)+`}}`)), "")
	a := s.ensure(TrustBundleSecretName, false).current.Load().TrustedRoots
	if len(a) != 1 || !a[0].Equal(next.cert) {
		t.Error("the new roots are not in use, want them applied")
	}

	for _, text := range []string{
		`{"certificate_chain": {"filename": "none.pem"}}`,
		`{"certificate_chain": {"inline_string": "x"}, "private_key": {"filename": "none.pem"}}`,
	} {
		in := testutil.FromJSON(t, &tlsv3.Secret{}, `{"tls_certificate": `+text+`}`)
		wantError(t, applyCertificateSecret(s, in), "none.pem")
	}
	taken := func(*tlsv3.Secret) error {
		t.Error("another secret was taken")
		return nil
	}
	wantError(t, applySDSResponse(&discoveryv3.DiscoveryResponse{
		Resources: []*anypb.Any{testutil.Any(&tlsv3.Secret{Name: "other"})},
	}, "default", taken), `does not contain secret "default"`)
	wantError(t, applySDSResponse(&discoveryv3.DiscoveryResponse{
		Resources: []*anypb.Any{testutil.Any(&discoveryv3.DiscoveryResponse{})},
	}, "default", taken), "mismatched message type")
}

// TestInvalidCSRConfigIsRejected verifies that invalid environment settings for
// the certificate request are rejected.
func TestInvalidCSRConfigIsRejected(t *testing.T) {
	good := CSRConfig{
		Address:        "istiod:15012",
		TrustDomain:    "cluster.local",
		Namespace:      "default",
		ServiceAccount: "waypoint",
	}
	for err, change := range map[string]func(*CSRConfig){
		"":                                      func(*CSRConfig) {},
		`CA_ADDR "istiod": must be host:port`:   func(c *CSRConfig) { c.Address = "istiod" },
		`invalid TRUST_DOMAIN ""`:               func(c *CSRConfig) { c.TrustDomain = "" },
		`invalid POD_NAMESPACE "a/b"`:           func(c *CSRConfig) { c.Namespace = "a/b" },
		`invalid SERVICE_ACCOUNT "a\n"`:         func(c *CSRConfig) { c.ServiceAccount = "a\n" },
		"invalid SECRET_GRACE_PERIOD_RATIO 1.5": func(c *CSRConfig) { c.RenewalGraceRatio = 1.5 },
		"invalid SECRET_GRACE_PERIOD_RATIO -1":  func(c *CSRConfig) { c.RenewalGraceRatio = -1 },
		"invalid WORKLOAD_RSA_KEY_SIZE 9000":    func(c *CSRConfig) { c.KeyKind.RSABits = 9000 },
	} {
		c := good
		change(&c)
		_, got := NewSource(SourceConfig{RootDir: t.TempDir(), CSR: c})
		wantError(t, got, err)
	}
}

// TestCATransportCredentials verifies that the CA is reached over TLS with the
// mounted or configured root, and in plaintext only on istiod's port 15010.
func TestCATransportCredentials(t *testing.T) {
	ca := newTestCA(t, "istiod", nil)
	for _, c := range []struct {
		what                  string
		config                CSRConfig
		mounted, named        []byte
		protocol, server, err string
	}{
		{
			what:     "the mounted root",
			config:   CSRConfig{Address: "istiod.istio-system.svc:15012"},
			mounted:  ca.pem,
			protocol: "tls",
			server:   "istiod.istio-system.svc",
		},
		{
			what:     "another name",
			config:   CSRConfig{Address: "10.0.0.1:15012", ServerName: "istiod"},
			mounted:  ca.pem,
			protocol: "tls",
			server:   "istiod",
		},
		{
			what:     "a root of one's own",
			config:   CSRConfig{Address: "istiod:15012", RootCAFile: "named.pem"},
			mounted:  []byte("none"),
			named:    ca.pem,
			protocol: "tls",
			server:   "istiod",
		},
		{
			what:     "the system's roots",
			config:   CSRConfig{Address: "ca.example:443", RootCAFile: systemRootsKeyword},
			protocol: "tls",
			server:   "ca.example",
		},
		{what: "in clear", config: CSRConfig{Address: "istiod:15010"}, protocol: "insecure"},
		{what: "no root", config: CSRConfig{Address: "istiod:15012"}, err: "no root certificate to verify the CA"},
		{
			what:    "a root that is none",
			config:  CSRConfig{Address: "istiod:15012"},
			mounted: []byte("none"),
			err:     "no PEM certificate",
		},
		{
			what:    "a root that is not there",
			config:  CSRConfig{Address: "istiod:15012", RootCAFile: "named.pem"},
			mounted: ca.pem,
			err:     "named.pem",
		},
	} {
		t.Run(c.what, func(t *testing.T) {
			root := t.TempDir()
			if c.mounted != nil {
				writeFile(t, c.mounted, root, istiodRootFile)
			}
			if c.named != nil {
				writeFile(t, c.named, root, "named.pem")
			}
			c.config.TrustDomain = "a"
			c.config.Namespace = "b"
			c.config.ServiceAccount = "c"
			got, err := testutil.Must(newCSRSource(withDiscardLogger(SourceConfig{
				RootDir: root,
				CSR:     c.config,
			}))).transportCredentials()
			wantError(t, err, c.err)
			if err != nil {
				return
			}
			if info := got.Info(); info.SecurityProtocol != c.protocol ||
				info.ServerName != c.server { //nolint:staticcheck // Only Info exposes these settings.
				t.Errorf("Info() = %+v, want protocol %q and server name %q", info, c.protocol, c.server)
			}
		})
	}
}

// TestMissingSecretHasNoExpiry verifies that a missing secret reports no expiry
// time, so that it cannot be mistaken for an expired one.
func TestMissingSecretHasNoExpiry(t *testing.T) {
	s := newWorkloadStore(t, newTestCA(t, "mesh", nil), waypointID)
	s.MarkSecretRequired("kubernetes://a")
	for name, want := range map[string]bool{
		"default": true, "ROOTCA": true, "kubernetes://a": false, "kubernetes://b": false,
	} {
		if end, ok := s.Status(name).Expiry(); ok != want || ok != end.After(time.Now()) {
			t.Errorf("Expiry() of %s = %v, %t, want a future expiry = %v", name, end, ok, want)
		}
	}
}

// TestFormatSANs verifies that error messages include a certificate's IP
// addresses and truncate long lists of names.
func TestFormatSANs(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	for _, c := range []struct {
		leafSpec
		want string
	}{
		{
			leafSpec{uris: []string{"spiffe://a/b"}, dns: []string{"c"}, ips: []net.IP{net.IPv4(10, 0, 0, 1)}},
			`["spiffe://a/b" "c" "10.0.0.1"]`,
		},
		{leafSpec{dns: []string{"1", "2", "3", "4", "5"}}, `["1" "2" "3" "4" "5"]`},
		{leafSpec{dns: []string{"1", "2", "3", "4", "5", "6"}}, `["1" "2" "3" "4" "5" "…"]`},
	} {
		chain, _ := ca.issue(t, c.leafSpec)
		certs := testutil.Must(parseCertificates(chain))
		if got := formatSANs(certs[0]); got != c.want {
			t.Errorf("formatSANs() = %s, want %s", got, c.want)
		}
		if p := peerFromState(&tls.ConnectionState{PeerCertificates: certs}, nil); len(p.DNSSANs) != len(c.dns) {
			t.Errorf("peerFromState() = %+v, want the DNS SANs %q", p, c.dns)
		}
	}
}
